-- Notes the tables whose rows a migration has changed. This is a part of `schema.sql`.
--
-- A migration is a transaction outside workflows that runs DDL, or that writes to the version table of Django or
-- Alembic. Each table in which it has updated or deleted rows gets a copy of its shape, with the key BACKFILL in
-- `casts`, whose other keys are in lowercase. A new column would have stopped existing subscribers.
--
-- Django records that it has unapplied a migration only after the commit, so all tables of `unapplied_app` count.
create or replace function amends.note_backfills(unapplied_app text default null) returns void language plpgsql
set search_path = pg_catalog, pg_temp set jit = off as $$
declare
    root oid;
    shape amends.shapes;
begin
    if current_setting('amends.tag', true) <> '' then
        return;
    end if;
    -- The statistics can include the session's last transactions, and an INSERT takes the lock too, so both are needed.
    -- A rewrite by ALTER TABLE shows in neither.
    for root in
        select distinct coalesce(pg_partition_root(relation), relation) from pg_lock_status()
        where pid = pg_backend_pid() and mode = 'RowExclusiveLock'
            and exists (select from pg_trigger where tgrelid = relation and tgname = 'amends_rows' offset 0)
            and (pg_stat_get_xact_tuples_updated(relation) + pg_stat_get_xact_tuples_deleted(relation) > 0
                or not current_setting('track_counts')::boolean)
        union select coalesce(pg_partition_root(relation), relation) from amends.tables
        where unapplied_app is not null and starts_with(table_name, unapplied_app || '_') and is_covered
    loop
        shape := amends.note_shape(root, null);
        continue when shape.casts ? 'BACKFILL' and shape.noted_at >= now();
        shape.id := amends.next_shape_id(shape.id);
        shape.casts := '{"BACKFILL": true}';
        shape.noted_at := clock_timestamp();
        insert into amends.shapes select shape.* where shape.relation is not null;
    end loop;
end $$;

create or replace function amends.end_migration() returns trigger language plpgsql security definer
set search_path = pg_catalog, pg_temp as $$
begin
    if tg_table_schema <> 'amends' or current_setting('amends.has_unchecked_ddl') = 'on' then -- once for all new shapes
        perform set_config('amends.has_unchecked_ddl', '', true);
        perform amends.note_backfills(case tg_op when 'DELETE' then to_jsonb(old) ->> 'app' end);
    end if;
    return null;
exception when undefined_table or undefined_function or undefined_object then
    return null; -- a damaged installation must not block migrations
end $$;

-- `note_ddl` finds a backfill that precedes DDL. This finds one that follows the change of a table.
do $$
begin
    if not exists (select from pg_trigger where tgrelid = 'amends.shapes'::regclass and tgname = 'amends_migration') then
        create constraint trigger amends_migration after insert on amends.shapes initially deferred for each row
        when (current_setting('amends.has_unchecked_ddl', true) = 'on') execute function amends.end_migration();
    end if;
end $$;

-- Both tools write their version after a migration's statements, in its transaction. If a migration of Django's ends
-- with deferred DDL, such as a new field's index, the version comes after the commit, and only that DDL shows it.
create or replace function amends.watch_migrations() returns void language plpgsql
set search_path = pg_catalog, pg_temp as $$
declare
    versions regclass;
begin
    for versions in
        select c.oid from pg_class c
        where relname in ('django_migrations', 'alembic_version') and relkind = 'r' and pg_has_role(relowner, 'usage')
            and not exists (select from pg_trigger where tgrelid = c.oid and tgname = 'amends_migration')
    loop
        execute format('create trigger amends_migration after insert or update or delete on %1$s for each row '
            'execute function amends.end_migration(); alter table %1$s enable always trigger amends_migration', versions);
    end loop;
end $$;
