-- The objects with which amends logs row images. Running this again changes nothing.
--
-- A client tags a transaction with SET LOCAL amends.tag = '<tag> <writer>'. The tag is a time-ordered UUID, and the
-- writer is a number for the workflow that sends the next statements. A guarded role's default value is 'required'.
-- The other amends.* settings hold the transaction's state, because they are rolled back with its savepoints.

create extension if not exists hstore;
create schema if not exists amends;
grant usage on schema amends to public;

-- The functions below may run as a superuser, and an ordinary role can usually create an overload in hstore's schema.
-- So that schema is never on the path, and an operator, which is bound to one function, turns a row into its image.
set local search_path = pg_catalog, pg_temp;
do $$
declare
    home regnamespace := (select extnamespace from pg_extension where extname = 'hstore');
begin
    if to_regoperator('amends.#(none, record)') is null then
        execute format('create operator amends.# (rightarg = record, function = %s.hstore)', home);
    end if;
    -- A row is identified by its primary key, or else by all its values.
    execute format('create or replace function amends.hash_row(image %1$s.hstore, keys text[]) returns int '
        'language sql immutable return %1$s.hstore_hash(coalesce(%1$s.slice(image, keys), image))', home);
    if to_regclass('amends.changes') is null then
        execute format('create table amends.changes (
            tag uuid not null,
            transaction xid8 not null default pg_current_xact_id(),
            relation regclass not null,
            operation "char" not null, -- I, U, D or T
            before %1$s.hstore,
            after %1$s.hstore,
            row_hash int, -- of the last image
            replaced xid, -- the writer of the image before
            written_at timestamptz not null default clock_timestamp()
        )', home);
        create index changes_tag on amends.changes (tag);
        create index changes_row on amends.changes (row_hash, written_at);
        alter table amends.changes replica identity full; -- or a publication of all tables would prevent pruning
    end if;
end $$;

create table if not exists amends.installation (
    is_only boolean primary key default true check (is_only),
    id text not null default left(gen_random_uuid()::text, 8),
    keep interval not null default '30 days'
);
insert into amends.installation default values on conflict do nothing;

-- An asterisk matches any name.
create table if not exists amends.declarations (
    kind text not null check (kind in ('counter', 'ignore', 'exclude')),
    schema_name text,
    table_name text,
    column_name text,
    primary key (schema_name, table_name, column_name)
);

-- The tags that a probe or an undo has seen. No further write may use them.
create table if not exists amends.closed (
    tag uuid primary key,
    is_undone boolean not null default false,
    remainder text, -- what an undo that skipped conflicts has left
    evidence text -- the undo's first conflict, and then its result, in case that answer is lost
);

-- An undo adds nothing to the log. These are the ids with which undos have written rows.
create table if not exists amends.undo_writers (
    writer bigint,
    written_at timestamptz default clock_timestamp(),
    primary key (writer, written_at)
);

-- The rows in which an undo has found a version from outside any workflow, which other undos can then no longer see.
create table if not exists amends.hidden_writes (
    row_hash int,
    relation oid,
    replaced_at timestamptz,
    primary key (row_hash, relation, replaced_at)
);

create or replace function amends.version() returns int language sql immutable return 1;

-- What a step calls this database. A copy under another name is another database.
create or replace function amends.database() returns text language sql stable security definer
set search_path = pg_catalog, pg_temp
as $$ select current_database() || '/' || id from amends.installation $$;

-- Coverage ------------------------------------------------------------------------------------------------------------

-- The state of LangGraph and DBOS is written during workflows, and must outlast their rollback.
create or replace view amends.tables as
select c.oid::regclass as relation, n.nspname::text as schema_name, root.relname::text as table_name,
    c.relkind = 'f' as is_foreign,
    n.nspname = 'dbos'
        or root.relname like 'checkpoint%' and exists (
            select from pg_attribute where attrelid = c.oid and attname = 'checkpoint_ns')
        or root.relname in ('checkpoint_migrations', 'django_session', 'django_migrations', 'alembic_version')
        or exists (
            select from amends.declarations d
            where kind = 'exclude' and d.schema_name in ('*', n.nspname) and d.table_name in ('*', root.relname)
        ) as is_excluded,
    (select count(*) from pg_trigger
        where tgrelid = c.oid and tgname in ('amends_rows', 'amends_truncate') and tgenabled in ('A', 'O')
    ) = 2 as is_covered
from pg_class c
join pg_class root on root.oid = coalesce(pg_partition_root(c.oid), c.oid)
join pg_namespace n on n.oid = root.relnamespace
where c.relkind in ('r', 'f') and c.relpersistence <> 't'
    and n.nspname not in ('amends', 'pg_catalog', 'information_schema');

grant select on amends.installation, amends.declarations, amends.tables to public;

-- Adds the triggers to one table or to all, and removes them from excluded ones. It skips other owners' tables.
create or replace procedure amends.cover(wanted regclass default null) language plpgsql
set search_path = pg_catalog, pg_temp as $$
declare
    each record;
    action text := $a$when (current_setting('amends.tag', true) <> '') execute function amends.capture()$a$;
begin
    for each in
        select relation, is_excluded from amends.tables join pg_class c on c.oid = relation
        where (wanted is null or relation = wanted) and is_covered = is_excluded and not is_foreign
            and pg_has_role(c.relowner, 'usage')
    loop
        if each.is_excluded then
            execute format('drop trigger amends_rows on %1$s; drop trigger amends_truncate on %1$s', each.relation);
        else
            execute format(
                'create or replace trigger amends_rows after insert or update or delete on %1$s for each row %2$s; '
                'create or replace trigger amends_truncate before truncate on %1$s for each statement %2$s; '
                'alter table %1$s enable always trigger amends_rows, enable always trigger amends_truncate',
                each.relation, action);
        end if;
    end loop;
end $$;

-- Capture -------------------------------------------------------------------------------------------------------------

create or replace function amends.refuse_commit() returns int language plpgsql as $$
begin
    raise 'amends: this transaction cannot commit without being recorded, so it was rolled back. '
        'Send the statements without COMMIT, or send COMMIT by itself. Two-phase commit is not supported.'
        using errcode = 'AM002';
end $$;

-- Runs at a writer's first logged row. Only `capture` calls it, with its own rights and path.
create or replace function amends.enter() returns void language plpgsql as $$
declare
    setting text := current_setting('amends.tag');
    writers text := coalesce(current_setting('amends.writers', true), '');
    is_commented boolean := setting = 'required';
begin
    if is_commented then -- a proxy has recorded the step already, and names it in a comment
        setting := substring(current_query() from '^/\* amends:([0-9a-f-]{36}) \*/');
        if setting is null then
            raise 'amends: this role may write only inside a workflow, where the write can be undone. '
                'Nothing was changed.' using errcode = 'AM001';
        end if;
        perform set_config('amends.tag', setting, true);
    end if;
    if writers = '' then
        -- A probe or an undo waits for this lock, and so knows whether the transaction has committed.
        perform pg_advisory_xact_lock_shared(hashtextextended(left(setting, 36), 0));
        if is_commented then
            begin -- an old snapshot would hide the row, but its index entry still conflicts
                insert into amends.closed values (setting::uuid);
                raise sqlstate 'AM000';
            exception
                when sqlstate 'AM000' then null;
                when unique_violation then
                    raise 'amends: this call has been given up or undone. Nothing was changed.' using errcode = 'AM003';
            end;
        elsif current_setting('amends.observe', true) is distinct from 'on' then
            -- COMMIT runs the query of a held cursor. Unlike a deferred trigger, SET CONSTRAINTS does not.
            execute 'declare amends_unrecorded cursor with hold for select amends.refuse_commit()';
        end if;
    end if;
    perform set_config('amends.writers', writers || ' ' || substr(setting, 38), true),
        set_config('amends.entered', setting, true);
end $$;
revoke execute on function amends.enter() from public;

-- Images are text by column name. The settings make that text exact, and independent of the session.
create or replace function amends.capture() returns trigger language plpgsql security definer
set search_path = pg_catalog, pg_temp set datestyle = 'ISO' set intervalstyle = 'postgres' set extra_float_digits = 3
set timezone = 'UTC' set bytea_output = 'hex' set lc_monetary = 'C' set row_security = off as $$
declare
    added bigint := 1;
    total bigint;
    rows_max text := current_setting('amends.rows_max', true);
    keys text[];
begin
    if current_setting('amends.entered', true) is distinct from current_setting('amends.tag') then
        perform amends.enter();
    end if;
    if current_setting('amends.keys_of', true) = tg_relid::text then
        keys := nullif(current_setting('amends.keys'), '');
    else -- A trigger's arguments could name the key too, but a migration would outdate them.
        select array_agg(attname::text) into keys
        from pg_constraint join pg_attribute on attrelid = conrelid and attnum = any(conkey)
        where conrelid = coalesce(pg_partition_root(tg_relid), tg_relid) and contype = 'p';
        perform set_config('amends.keys_of', tg_relid::text, true),
            set_config('amends.keys', coalesce(keys::text, ''), true);
    end if;
    if tg_op = 'TRUNCATE' then
        if current_setting('transaction_isolation') in ('repeatable read', 'serializable') then
            perform set_config('amends.unprotected', 'a TRUNCATE above READ COMMITTED, which may miss rows', true);
        end if;
        execute format(
            'insert into amends.changes (tag, relation, operation, before, row_hash, replaced) '
            'select $1, $2, $3, image, amends.hash_row(image, $4), writer '
            'from (select operator(amends.#) t.* as image, xmin as writer from only %s t offset 0) images',
            tg_relid::regclass
        ) using left(current_setting('amends.tag'), 36)::uuid, tg_relid, 'T'::"char", keys;
        get diagnostics added = row_count;
    else
        insert into amends.changes (tag, relation, operation, before, after, row_hash, replaced)
        select left(current_setting('amends.tag'), 36)::uuid, tg_relid, left(tg_op, 1)::"char", before, after,
            amends.hash_row(coalesce(after, before), keys), writer
        from (
            select case when tg_op <> 'INSERT' then operator(amends.#) old end as before,
                case when tg_op <> 'DELETE' then operator(amends.#) new end as after,
                case when tg_op <> 'INSERT' then old.xmin end as writer
            offset 0
        ) images;
    end if;
    if rows_max <> '' then
        total := coalesce(nullif(current_setting('amends.rows', true), ''), '0')::bigint + added;
        if total > rows_max::bigint then
            raise 'amends: this role may change at most % rows in one transaction. Nothing was changed. '
                'Check the WHERE clause.', rows_max using errcode = 'AM004';
        end if;
        perform set_config('amends.rows', total::text, true);
    end if;
    return null;
end $$;

-- Commit --------------------------------------------------------------------------------------------------------------

-- The rows that have been logged under a tag, by table.
create or replace function amends.count_rows(wanted uuid) returns json language plpgsql stable security definer
set search_path = pg_catalog, pg_temp as $$
begin
    return (
        select json_object_agg(name, json_build_object('inserted', inserted, 'updated', updated, 'deleted', deleted))
        from (
            select coalesce(pg_partition_root(relation), relation)::text as name,
                coalesce(sum(rows) filter (where operation = 'I'), 0) as inserted,
                coalesce(sum(rows) filter (where operation = 'U'), 0) as updated,
                coalesce(sum(rows) filter (where operation in ('D', 'T')), 0) as deleted
            from (select relation, operation, count(*) as rows from amends.changes where tag = wanted group by 1, 2) c
            group by 1
        ) t
    );
end $$;

-- Describes the current transaction for its step, and allows it to commit.
create or replace function amends.summarize(tag uuid) returns json language plpgsql security definer
set search_path = pg_catalog, pg_temp as $$
declare
    writers text := coalesce(current_setting('amends.writers', true), '');
    unprotected text[] := array_remove(array[nullif(current_setting('amends.unprotected', true), '')], null);
    held record;
begin
    -- Locks show exactly which tables the transaction has written to, also those without a trigger.
    for held in
        select relation, mode from pg_lock_status()
        where pid = pg_backend_pid() and locktype = 'relation' and mode in ('RowExclusiveLock', 'AccessExclusiveLock')
            and relation not in ('amends.changes'::regclass, 'amends.changes_tag'::regclass,
                'amends.changes_row'::regclass)
            -- The loop is costly, so skip indexes and covered tables. OFFSET prevents a scan of all triggers.
            and (mode = 'AccessExclusiveLock' or pg_index_has_property(relation, 'clusterable') is null
                and not exists (select from pg_trigger
                    where tgrelid = relation and tgname = 'amends_rows' and tgenabled in ('A', 'O') offset 0))
    loop
        if held.mode = 'AccessExclusiveLock' and not exists (select from pg_event_trigger where evtname = 'amends_ddl')
            and not exists (select from pg_class where oid = held.relation and (relkind not in ('r', 'p')
                or relpersistence = 't' or relkind = 'p' and writers <> ''))
            and not exists (select from amends.changes c where c.tag = summarize.tag and c.relation = held.relation
                and operation = 'T')
        then
            unprotected := unprotected || ('a possible change to the definition of ' || held.relation::regclass);
        elsif not exists (select from pg_trigger
            where tgrelid = held.relation and tgname = 'amends_rows' and tgenabled in ('A', 'O'))
        then
            unprotected := unprotected || array(select 'a write to ' || relation || ', which has no trigger'
                from amends.tables where relation = held.relation and not is_excluded);
        end if;
    end loop;
    if unprotected <> '{}' and current_setting('amends.rows_max', true) <> '' then
        raise 'amends: the transaction was rolled back, because it has %, and so could not be undone.', unprotected[1]
            using errcode = 'AM005';
    end if;
    if writers <> '' then
        if current_setting('amends.observe', true) is distinct from 'on' then
            execute 'close amends_unrecorded';
        end if;
        -- If the client freezes before COMMIT, the server releases its row locks.
        perform set_config('amends.writers', '', true), set_config('amends.entered', '', true),
            set_config('idle_in_transaction_session_timeout', '15s', true);
    end if;
    return (
        select json_build_object(
            'database', current_database() || '/' || id, 'keep_ms', (extract(epoch from keep) * 1000)::bigint,
            'setting', current_setting('amends.tag', true), 'writers', writers, 'unprotected', unprotected,
            'tables', amends.count_rows(tag))
        from amends.installation
    );
end $$;

-- A write to a foreign table gives the transaction no id, so only its lock shows it.
create or replace function amends.has_foreign_write() returns boolean language plpgsql
set search_path = pg_catalog, pg_temp as $$
begin
    return exists (select from pg_foreign_table) and exists (
        select from pg_lock_status() join pg_foreign_table on ftrelid = relation
        where pid = pg_backend_pid() and mode = 'RowExclusiveLock');
end $$;

-- Deferred triggers run first, with the caller's rights, so that their writes count and their errors need no step.
create or replace function amends.prepare_commit(tag uuid) returns text language plpgsql as $$
begin
    set constraints all immediate;
    return amends.summarize(tag)::text;
end $$;

-- The MCP proxy -------------------------------------------------------------------------------------------------------

-- The proxy calls these functions through a server's SQL tool, and finds this token in a result of any format.
create or replace function amends.to_token(value json) returns text language sql stable
set search_path = pg_catalog, pg_temp
as $$ select 'amends_' || encode(convert_to(value::text, 'UTF8'), 'hex') || '_end' $$;

-- The sessions that began before their role was guarded. Other roles' are visible only with pg_read_all_stats.
create or replace function amends.unguarded_sessions() returns table (role name, pid int) language sql
set search_path = pg_catalog, pg_temp as $$
    select usename, pid
    from pg_stat_activity join pg_db_role_setting on setrole = usesysid and setdatabase = datid, unnest(setconfig) s
    where datname = current_database() and extract(epoch from backend_start)
        < substring(s from '^amends\.guarded_at=([0-9.]+)$')::numeric
$$;

-- Any uncovered table counts, because cascades, views and triggers reach those that the role may not write to itself.
create or replace function amends.describe_session() returns text language sql stable
set search_path = pg_catalog, pg_temp as $$
    select amends.to_token(json_build_object(
        'database', amends.database(), 'keep_ms', (extract(epoch from keep) * 1000)::bigint,
        'role', quote_ident(session_user), 'rows_max', rows_max,
        'is_guarded', current_setting('amends.tag', true) = 'required' and rows_max is not null
            and exists (select from pg_event_trigger where evtname = 'amends_guard' and evtenabled in ('A', 'O')),
        'older_sessions', array(select pid from amends.unguarded_sessions() where role = session_user limit 5),
        'uncovered', array(select relation::text from amends.tables where not is_covered and not is_excluded limit 5)))
    from amends.installation, cast(nullif(current_setting('amends.rows_max', true), '') as bigint) as rows_max
$$;

-- Refuses further writes under a tag, so that its counts are final. Returns null while a writer is still running.
create or replace function amends.close_tag(wanted uuid) returns text language plpgsql security definer
set search_path = pg_catalog, pg_temp as $$
begin
    if not pg_try_advisory_xact_lock(hashtextextended(wanted::text, 0)) then
        return null;
    end if;
    insert into amends.closed values (wanted) on conflict do nothing;
    return amends.to_token(json_build_object('tables', amends.count_rows(wanted)));
end $$;

-- Pruning -------------------------------------------------------------------------------------------------------------

-- Tags begin with their time. The extra day allows for long transactions and for the clients' clocks.
create or replace function amends.oldest_tag() returns uuid language sql stable security definer
set search_path = pg_catalog, pg_temp as $$
    select rpad(lpad(to_hex(greatest(0, extract(epoch from now() - keep - interval '1 day') * 1000)::bigint), 12, '0'),
        32, '0')::uuid
    from amends.installation
$$;

-- One statement removes all rows of a tag, so an undo never finds only some of them.
create or replace function amends.prune() returns bigint language plpgsql security definer
set search_path = pg_catalog, pg_temp as $$
declare
    oldest uuid := amends.oldest_tag();
    earliest timestamptz := (select now() - keep - interval '1 day' from amends.installation);
    pruned bigint;
begin
    delete from amends.changes where tag < oldest;
    get diagnostics pruned = row_count;
    delete from amends.closed where tag < oldest;
    delete from amends.undo_writers where written_at < earliest;
    delete from amends.hidden_writes where replaced_at < earliest;
    return pruned;
end $$;

-- Changes to the schema -----------------------------------------------------------------------------------------------

create or replace function amends.refuse_ddl() returns event_trigger language plpgsql as $$
begin
    if pg_catalog.current_setting('amends.rows_max', true) <> '' then
        raise 'amends: this role may not run %, because it cannot be undone. Nothing was changed.', tg_tag
            using errcode = 'AM006';
    end if;
end $$;

-- Notes DDL in a tagged transaction, unless its objects are temporary, and covers new tables.
create or replace function amends.note_ddl() returns event_trigger language plpgsql security definer
set search_path = pg_catalog, pg_temp as $$
declare
    created regclass;
    is_lasting boolean;
begin
    if tg_event = 'sql_drop' then
        is_lasting := exists (select from pg_event_trigger_dropped_objects() where original and not is_temporary);
    else
        is_lasting := exists (select from pg_event_trigger_ddl_commands() where schema_name is distinct from 'pg_temp');
        for created in
            select objid from pg_event_trigger_ddl_commands()
            where object_type = 'table' and command_tag in ('CREATE TABLE', 'CREATE TABLE AS', 'SELECT INTO')
        loop
            call amends.cover(created);
        end loop;
    end if;
    if is_lasting and current_setting('amends.tag', true) <> '' then
        perform set_config('amends.unprotected', 'the command ' || tg_tag, true);
    end if;
end $$;

do $$
begin
    if not exists (select from pg_event_trigger where evtname = 'amends_ddl') then
        create event trigger amends_guard on ddl_command_start execute function amends.refuse_ddl();
        create event trigger amends_ddl on ddl_command_end execute function amends.note_ddl();
        create event trigger amends_drop on sql_drop execute function amends.note_ddl();
    end if;
exception when insufficient_privilege then null; -- only a superuser may; `amends postgres check` reports it
end $$;
