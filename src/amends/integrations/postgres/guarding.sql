-- Guards --------------------------------------------------------------------------------------------------------------

-- A superuser guards a role with settings, which cost other roles nothing. No other administrator may store a setting
-- that PostgreSQL does not know, so their guards are listed here, and the triggers look each writer up.
create table if not exists amends.guards (role name primary key, rows_max bigint not null);

-- The session's limit, or null if its role is not guarded.
create or replace function amends.rows_max() returns text language plpgsql stable as $$
begin
    return coalesce((select rows_max::text from amends.guards where role operator(pg_catalog.=) session_user),
        nullif(pg_catalog.current_setting('amends.rows_max', true), ''));
end $$;

-- Gives a guarded role's transaction the settings of a superuser's guard. Returns whether `capture` must run. Every
-- writer calls it, so it must need none of their privileges, which a restore can lose.
create or replace function amends.apply_guard() returns boolean language plpgsql security definer
set search_path = pg_catalog, pg_temp as $$
declare
    rows_max text := amends.rows_max();
    tag text := nullif(pg_catalog.current_setting('amends.tag', true), '');
begin
    if rows_max is not null then
        rows_max := pg_catalog.set_config('amends.rows_max', rows_max, true);
        tag := pg_catalog.set_config('amends.tag', coalesce(tag, 'required'), true);
    end if;
    return tag is not null;
end $$;

-- Whether a table's trigger looks up its writers.
create or replace function amends.applies_guard(relation regclass) returns boolean language sql stable
set search_path = pg_catalog, pg_temp as $$
    select exists (
        select from pg_trigger t join pg_depend on (classid, objid) = ('pg_trigger'::regclass, t.oid)
        where tgrelid = relation and refobjid = to_regproc('amends.apply_guard'))
$$;

-- Without event triggers, only a role that cannot run DDL anyway is safe from it.
create or replace function amends.may_run_ddl(role name) returns boolean language sql stable
set search_path = pg_catalog, pg_temp as $$
    with own as (select oid from pg_roles where pg_has_role(role, oid, 'MEMBER')), -- also through SET ROLE
    schemas as (select oid from pg_namespace where nspname !~ '^pg_')
    select not exists (select from pg_event_trigger where evtname = 'amends_guard' and evtenabled in ('A', 'O')) and (
        exists (select from own where has_database_privilege(oid, current_database(), 'CREATE'))
        or exists (select from own, schemas where has_schema_privilege(own.oid, schemas.oid, 'CREATE'))
        or exists (
            select from (
                select relowner, relnamespace from pg_class
                union all select proowner, pronamespace from pg_proc
                union all select typowner, typnamespace from pg_type) objects (owner, schema)
            where owner in (table own) and schema in (table schemas)))
$$;
