-- The objects with which amends logs row images. Running this again changes nothing.
--
-- A client tags a transaction with SET LOCAL amends.tag = '<tag> <writer>'. The tag is a time-ordered UUID, and the
-- writer is a number for the workflow that sends the next statements. A guarded role's default value is 'required'.
-- The other amends.* settings hold the transaction's state, because they are rolled back with its savepoints.

select pg_catalog.set_config('amends.is_installing', 'on', true),
    pg_catalog.pg_advisory_xact_lock(pg_catalog.hashtextextended('amends.install', 0));
create extension if not exists hstore;
create schema if not exists amends;

-- The functions below may run as a superuser, and an ordinary role can usually create an overload in hstore's schema.
-- So that schema is never on the path, and an operator, which is bound to one function, turns a row into its image.
set local search_path = pg_catalog, pg_temp;
select set_config('amends.earlier_tables',
    array(select oid from pg_class where relnamespace = 'amends'::regnamespace)::text, true);
do $$
declare
    home regnamespace := (select extnamespace from pg_extension where extname = 'hstore');
    columns name[];
begin
    if to_regclass('amends.changes') is null then
        execute format('create table amends.changes (
            tag uuid not null,
            transaction xid8 not null default pg_current_xact_id(),
            relation oid not null,
            operation "char" not null, -- I, U, D or T
            before %1$s.hstore,
            after %1$s.hstore,
            row_hash int, -- of the last image
            replaced xid, -- the writer of the image before
            written_at timestamptz not null default clock_timestamp()
        )', home);
        alter table amends.changes replica identity full; -- or a publication of all tables would prevent pruning
    end if;
    columns := array(select attname from pg_attribute where attrelid = 'amends.changes'::regclass);
    if not columns @> '{before, after}' then -- they were dropped with hstore, and entries without them are useless
        truncate amends.changes;
        execute format('alter table amends.changes add if not exists before %1$s.hstore, '
            'add if not exists after %1$s.hstore', home);
    end if;
    if not columns @> '{shape}' then
        alter table amends.changes add shape bigint; -- null in the entries of release 0.4.0
    end if;
    -- IF NOT EXISTS would lock the log even if there is nothing to do.
    if to_regclass('amends.changes_tag') is null then
        create index changes_tag on amends.changes (tag);
    end if;
    if to_regclass('amends.changes_row') is null then
        create index changes_row on amends.changes (row_hash, written_at);
    end if;
    if to_regoperator('amends.#(none, record)') is null then
        execute format('create operator amends.# (rightarg = record, function = %s.hstore)', home);
    end if;
    -- A row is identified by its primary key, or else by all its values.
    execute format('create or replace function amends.hash_row(image %1$s.hstore, keys text[]) returns int '
        'language sql immutable return %1$s.hstore_hash(coalesce(%1$s.slice(image, keys), image))', home);
    execute format('create or replace function amends.pick(image %1$s.hstore, names text[]) returns text[] '
        'language sql immutable return %1$s.slice_array(image, names)', home);
    execute format('create or replace function amends.list_changed(before %1$s.hstore, after %1$s.hstore) '
        'returns text[] language sql immutable return %1$s.akeys(%1$s.delete(before, after))', home);
end $$;

create table if not exists amends.installation (
    is_only boolean primary key default true check (is_only),
    id text not null default left(gen_random_uuid()::text, 8),
    keep interval not null default '30 days'
);
insert into amends.installation select where not exists (table amends.installation);

-- An asterisk matches any name.
create table if not exists amends.declarations (
    kind text not null, -- counter, ignore, exclude or only
    schema_name text,
    table_name text,
    column_name text,
    primary key (schema_name, table_name, column_name)
);
do $$
begin
    if exists (select from pg_constraint where conrelid = 'amends.declarations'::regclass and contype = 'c') then
        alter table amends.declarations drop constraint declarations_kind_check;
    end if;
end $$;

-- The definitions that each table has had. A log entry names the one under which it was written.
create table if not exists amends.shapes (
    id bigint unique, -- from the clock, because a logical subscriber gets these rows and also adds its own
    relation oid, -- a partition has the shape of its root
    noted_as oid not null, -- the `amends.home()` in which its oids, and those of its log entries, are valid
    definition jsonb not null,
    casts jsonb, -- for each column that has just got a type: whether that was a plain cast. Null if it is not known.
    keys text[],
    counters text[],
    loose text[], -- the ignored and the generated columns
    links text[] not null, -- see `describe_writes`
    is_coarse boolean not null, -- its rows can depend on each other in ways that no link shows
    parents oid[] not null,
    noted_at timestamptz not null default clock_timestamp(),
    primary key (relation, id)
);

-- The tables that are neither covered nor excluded, so that a commit need not look for them. A row with the relation
-- 0 has as its file the `amends.home()` for which the list is complete.
create table if not exists amends.uncovered (id uuid primary key default gen_random_uuid(), relation oid, file oid);

-- The key of the hashes by which the ledger knows rows.
create table if not exists amends.secret (
    is_only boolean primary key default true check (is_only),
    value text not null default gen_random_uuid()
);
insert into amends.secret select where not exists (table amends.secret);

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

create or replace function amends.version() returns int language sql immutable return 2;

-- What a step calls this database. A copy under another name is another database.
create or replace function amends.database() returns text language sql stable security definer
set search_path = pg_catalog, pg_temp
as $$ select current_database() || '/' || id from amends.installation $$;

{copies}

{guarding}

-- Coverage ------------------------------------------------------------------------------------------------------------

-- The state of LangGraph and DBOS is written during workflows, and must outlast their rollback.
create or replace view amends.tables as
select c.oid::regclass as relation, n.nspname::text as schema_name, root.relname::text as table_name,
    c.relkind = 'f' as is_foreign,
    n.nspname in ('dbos', 'repack')
        or root.relname like 'checkpoint%' and exists (
            select from pg_attribute where attrelid = c.oid and attname = 'checkpoint_ns')
        or root.relname in ('checkpoint_migrations', 'django_session', 'django_migrations', 'alembic_version')
        or exists (
            select from amends.declarations d
            where kind = 'exclude' and d.schema_name in ('*', n.nspname) and d.table_name in ('*', root.relname)
        ) as is_excluded,
    (select count(*) from pg_trigger
        where tgrelid = c.oid and tgname in ('amends_rows', 'amends_truncate') and tgenabled in ('A', 'O')
    ) = 2 as is_covered,
    coalesce((
        select bool_or(d.schema_name in ('*', n.nspname) and d.table_name in ('*', root.relname))
        from amends.declarations d where kind = 'only'
    ), true) as is_wanted
from pg_class c
join pg_class root on root.oid = coalesce(pg_partition_root(c.oid), c.oid)
join pg_namespace n on n.oid = root.relnamespace
where c.relkind in ('r', 'f') and c.relpersistence <> 't'
    and n.nspname not in ('amends', 'pg_catalog', 'information_schema');

-- The tables whose triggers must be added or removed, except those of other owners.
create or replace view amends.pending as
select relation, is_excluded or not is_wanted as is_unwanted from amends.tables join pg_class c on c.oid = relation
where not is_foreign and pg_has_role(c.relowner, 'usage') and (is_covered <> (is_wanted and not is_excluded)
    -- ENABLE TRIGGER ALL leaves triggers that miss the writes of a session in replica mode.
    or is_covered and exists (select from pg_trigger where tgrelid = c.oid and tgname = 'amends_rows' and tgenabled = 'O')
    or is_covered and exists (table amends.guards) <> amends.applies_guard(relation));

-- Adds or removes the triggers of one table, or of all.
create or replace procedure amends.cover(wanted regclass default null) language plpgsql
set search_path = pg_catalog, pg_temp set plan_cache_mode = force_custom_plan as $$
declare
    each record;
    action text := format('when (%s) execute function amends.capture()', case
        when exists (table amends.guards) then 'amends.apply_guard()'
        else $a$current_setting('amends.tag', true) <> ''$a$ end);
begin
    for each in select * from amends.pending where wanted is null or relation = wanted loop
        if each.is_unwanted then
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

-- Whether the event triggers keep `shapes` and `uncovered` up to date. Otherwise each transaction reads the catalog.
do $$
begin -- replacing it would wait for every workflow's open transaction
    if to_regclass('amends.watch') is null then
        create view amends.watch as select count(*) = 2 as is_watched from pg_event_trigger
        where evtname in ('amends_ddl', 'amends_drop') and evtenabled = 'A';
    end if;
end $$;

create or replace function amends.next_shape_id(last bigint) returns bigint language sql
return greatest((extract(epoch from clock_timestamp()) * 1e9)::bigint, last + 1) + (random() * 999)::int;

-- Returns a table's shape, and adds it if it is new. The settings are those of `capture`.
create or replace function amends.note_shape(root oid, casts jsonb) returns amends.shapes language plpgsql
set search_path = pg_catalog, pg_temp set datestyle = 'ISO' set intervalstyle = 'postgres' set extra_float_digits = 3
set timezone = 'UTC' set bytea_output = 'hex' set lc_monetary = 'C' set plan_cache_mode = force_generic_plan
set jit = off as $$
declare
    described jsonb := (select found.* from (select root) wanted (relation), lateral (
{describe}
    ) found);
    shape amends.shapes;
begin
    select * into shape from amends.shapes where relation = root and noted_as = amends.home() order by id desc limit 1;
    if described is null or shape.definition = described or not exists (table amends.secret) then
        return shape;
    end if;
    with fields as (
        select * from jsonb_to_recordset(described -> 'columns')
            as (number smallint, name text, is_key boolean, is_generated boolean, declared text)
    ), indexes as (
        select indkey[:indnkeyatts - 1] as numbers, indisprimary, indisexclusion or indpred is not null
            or indexprs is not null as is_odd
        from pg_index where indrelid = root and (indisunique or indisexclusion)
    ), links (role, owner, theirs, own) as (
        select 'row', root, numbers, numbers from indexes where indisprimary
        union all select 'key', root, numbers, numbers from indexes where not is_odd
        union all select 'reference', coalesce(pg_partition_root(confrelid), confrelid), confkey, conkey
        from pg_constraint where conrelid = root and contype = 'f' and conparentid = 0
    )
    insert into amends.shapes (id, relation, noted_as, definition, casts, keys, counters, loose, links, is_coarse, parents)
    select amends.next_shape_id(shape.id), root, amends.home(), described, note_shape.casts,
        array_agg(name) filter (where is_key),
        array_agg(name) filter (where declared = 'counter'),
        array_agg(name) filter (where declared = 'ignore' or is_generated),
        array(
            select (array[role, concat_ws(' ', value, role = 'row', owner, numbers)] || names)::text
            from amends.secret, links, lateral (
                select array_agg(their order by their), array_agg(name order by their)
                from unnest(theirs, own) pairs (their, number) join fields using (number)) sorted (numbers, names)),
        (select bool_or(is_odd) or not bool_or(indisprimary) from indexes) is not false,
        array(select distinct owner from links where role = 'reference')
    from fields returning * into shape;
    return shape;
end $$;

-- Brings `uncovered` up to date for some tables, and drops its entries for those that are gone.
create or replace function amends.note_coverage(relations oid[]) returns void language plpgsql
set search_path = pg_catalog, pg_temp set plan_cache_mode = force_custom_plan set jit = off as $$
begin
    with found as (
        select relation::oid, pg_relation_filenode(relation) as file from amends.tables
        where (relations is null or relation = any(relations)) and not is_covered and not is_excluded
        union all select 0, amends.home() where relations is null
    ), removed as (
        delete from amends.uncovered u where (relations is null or relation = any(relations))
            and not exists (select from found f where f.relation = u.relation and f.file is not distinct from u.file)
    )
    insert into amends.uncovered (relation, file) table found except select relation::oid, file from amends.uncovered;
end $$;

-- Notes the shapes of some tables, or of all.
create or replace function amends.note_shapes(relations oid[], casts jsonb) returns void language plpgsql
set search_path = pg_catalog, pg_temp set plan_cache_mode = force_custom_plan set jit = off as $$
begin
    perform amends.note_shape(root, casts) from (
        select distinct coalesce(pg_partition_root(relation), relation) from amends.tables
        where (relations is null or relation = any(relations)) and is_wanted and not is_excluded and not is_foreign
    ) t (root);
end $$;

-- Capture -------------------------------------------------------------------------------------------------------------

create or replace function amends.refuse_commit() returns int language plpgsql as $$
begin
    raise 'amends: this transaction cannot commit without being recorded, so it was rolled back. '
        'Send the statements without COMMIT, or send COMMIT by itself. Two-phase commit is not supported.'
        using errcode = 'AM002';
end $$;

-- On the way of a commit, functions are called in assignments, because PERFORM would start the executor.

-- Runs at a writer's first logged row. Only `capture` calls it, with its own rights and path.
drop function if exists amends.enter();
create or replace function amends.enter_writer() returns text language plpgsql as $$
declare
    ignored text;
    setting text := current_setting('amends.tag');
    writers text := coalesce(current_setting('amends.writers', true), '');
    is_commented boolean := setting = 'required';
begin
    if is_commented then -- a proxy has recorded the step already, and names it in a comment
        setting := substring(current_query() from '^.*/\* amends:([0-9a-f-]{36}) \*/'); -- the last, as data may quote one
        if setting is null then
            raise 'amends: this role may write only inside a workflow, where the write can be undone. '
                'Nothing was changed.' using errcode = 'AM001';
        end if;
        perform set_config('amends.tag', setting, true);
    end if;
    if writers = '' then
        -- A probe or an undo waits for this lock, and so knows whether the transaction has committed.
        ignored := pg_advisory_xact_lock_shared(hashtextextended(left(setting, 36), 0));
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
    ignored := set_config('amends.writers', writers || ' ' || substr(setting, 38), true);
    return set_config('amends.entered', setting, true);
end $$;

-- Images are text by column name. The settings make that text exact, and independent of the session.
create or replace function amends.capture() returns trigger language plpgsql security definer
set search_path = pg_catalog, pg_temp set datestyle = 'ISO' set intervalstyle = 'postgres' set extra_float_digits = 3
set timezone = 'UTC' set bytea_output = 'hex' set lc_monetary = 'C' set row_security = off as $$
declare
    added bigint := 1;
    total bigint;
    rows_max text := current_setting('amends.rows_max', true);
    keys text[];
    shape_id bigint;
    ignored text;
begin
    if current_setting('amends.entered', true) is distinct from current_setting('amends.tag') then
        ignored := amends.enter_writer();
    end if;
    if current_setting('amends.shape_of', true) = tg_relid::text then
        keys := nullif(current_setting('amends.keys'), '');
        shape_id := current_setting('amends.shape');
    else
        select s.id, s.keys into shape_id, keys from amends.shapes s
        where s.relation = coalesce(pg_partition_root(tg_relid), tg_relid) and s.noted_as = amends.home()
            and (table amends.watch)
        order by s.id desc limit 1;
        if not found then
            select s.id, s.keys into shape_id, keys
            from amends.note_shape(coalesce(pg_partition_root(tg_relid), tg_relid), null) s;
        end if;
        ignored := set_config('amends.shape_of', tg_relid::text, true)
            || set_config('amends.keys', coalesce(keys::text, ''), true)
            || set_config('amends.shape', coalesce(shape_id, 0)::text, true);
    end if;
    if tg_op = 'TRUNCATE' then
        if current_setting('transaction_isolation') in ('repeatable read', 'serializable') then
            perform set_config('amends.unprotected', 'a TRUNCATE above READ COMMITTED, which may miss rows', true);
        end if;
        execute format(
            'insert into amends.changes (tag, relation, operation, before, row_hash, replaced, shape) '
            'select $1, $2, $3, image, amends.hash_row(image, $4), writer, $5 '
            'from (select operator(amends.#) t.* as image, xmin as writer from only %s t offset 0) images',
            tg_relid::regclass
        ) using left(current_setting('amends.tag'), 36)::uuid, tg_relid, 'T'::"char", keys, shape_id;
        get diagnostics added = row_count;
    else
        insert into amends.changes (tag, relation, operation, before, after, row_hash, replaced, shape)
        select left(current_setting('amends.tag'), 36)::uuid, tg_relid, left(tg_op, 1)::"char", before, after,
            amends.hash_row(coalesce(after, before), keys), writer, shape_id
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
        ignored := set_config('amends.rows', total::text, true);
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
            select coalesce(pg_partition_root(relation), relation)::regclass::text as name,
                coalesce(sum(rows) filter (where operation = 'I'), 0) as inserted,
                coalesce(sum(rows) filter (where operation = 'U'), 0) as updated,
                coalesce(sum(rows) filter (where operation in ('D', 'T')), 0) as deleted
            from (select relation, operation, count(*) as rows from amends.changes where tag = wanted group by 1, 2) c
            group by 1
        ) t
    );
end $$;

-- Returns the counts of a tag's rows as `tables`, and as `claims` the names by which a rewind orders its step: "w" for
-- written or "r" for read, and then "table NAME" or "row HASH". Each link of a shape is an array of its role, its name
-- and its columns:
--   row        The primary key. A change of counters alone only reads it, so that such changes commute.
--   key        A unique key, which is written when one of its values appears or disappears.
--   reference  A foreign key, which reads the key that it refers to.
create or replace function amends.describe_writes(wanted uuid) returns jsonb language plpgsql stable as $$
declare
    entry record;
    tables jsonb := '{}';
    claims text[] := '{}';
    rows_left int := 50;
    name text;
    kind text;
    parent regclass;
    changed text[];
    encoded text;
    link text[];
    value text[];
begin
    for entry in
        select c.relation, operation, before, after, counters, loose, links, is_coarse, parents
        from amends.changes c left join lateral (select * from amends.shapes where id = c.shape offset 0) s on true
        where tag = wanted limit 51
    loop
        rows_left := rows_left - 1;
        if rows_left < 0 or entry.links is null then
            return jsonb_build_object('tables', amends.count_rows(wanted), 'claims', array(
                select distinct 'wtable '
                    || unnest(coalesce(pg_partition_root(c.relation), c.relation) || parents)::regclass
                from (select distinct relation, shape from amends.changes where tag = wanted) c
                left join amends.shapes s on s.id = c.shape));
        end if;
        name := coalesce(pg_partition_root(entry.relation), entry.relation)::regclass;
        kind := case entry.operation when 'I' then 'inserted' when 'U' then 'updated' else 'deleted' end;
        if not tables ? name then
            tables := tables || jsonb_build_object(name, '{"inserted": 0, "updated": 0, "deleted": 0}'::jsonb);
            claims := claims || (case when entry.is_coarse then 'wtable ' else 'rtable ' end || name);
            foreach parent in array entry.parents loop -- a large transaction claims none of its rows
                claims := claims || ('rtable ' || parent);
            end loop;
        end if;
        tables := jsonb_set(tables, array[name, kind], to_jsonb((tables -> name -> kind)::int + 1));
        changed := amends.list_changed(entry.before, entry.after); -- null unless it is an update
        foreach encoded in array entry.links loop
            link := encoded;
            continue when link[1] <> 'row' and not changed && link[3:];
            for side in 0 .. (changed is null or changed && link[3:])::int loop
                value := amends.pick(case side when 0 then entry.before else entry.after end, link[3:]);
                continue when value is null or array_position(value, null) is not null;
                claims := claims || (case when link[1] = 'reference' or link[1] = 'row' and changed && entry.counters
                    and changed <@ (entry.counters || entry.loose) then 'rrow ' else 'wrow ' end
                    || left(encode(sha256(convert_to(link[2] || lower(value::text), 'UTF8')), 'hex'), 12));
            end loop;
        end loop;
    end loop;
    return jsonb_build_object('tables', nullif(tables, '{}'), 'claims', claims);
end $$;

-- Lists what the transaction has done without a log. Locks show that exactly, but all sessions' must be read.
create or replace function amends.list_unlogged(wanted uuid, writers text) returns text[] language plpgsql as $$
declare
    unlogged text[] := '{}';
    held record;
begin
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
        if held.mode = 'AccessExclusiveLock' and not (table amends.watch)
            and not exists (select from pg_class where oid = held.relation and (relkind not in ('r', 'p')
                or relpersistence = 't' or relkind = 'p' and writers <> ''))
            and not exists (select from amends.changes c where c.tag = wanted and c.relation = held.relation
                and operation = 'T')
        then
            unlogged := unlogged || ('a possible change to the definition of ' || held.relation::regclass);
        elsif not exists (select from pg_trigger
            where tgrelid = held.relation and tgname = 'amends_rows' and tgenabled in ('A', 'O'))
        then
            unlogged := unlogged || array(select 'a write to ' || relation || ', which has no trigger'
                from amends.tables where relation = held.relation and not is_excluded);
        end if;
    end loop;
    return unlogged;
end $$;

-- Describes the current transaction for its step, and allows it to commit.
create or replace function amends.summarize(tag uuid) returns json language plpgsql security definer
set search_path = pg_catalog, pg_temp as $$
declare
    writers text := coalesce(current_setting('amends.writers', true), '');
    unprotected text[] := array_remove(array[nullif(current_setting('amends.unprotected', true), '')], null);
    own record;
    ignored text;
begin
    -- The session's own statistics rule out most writes to uncovered tables. They can include its last transactions.
    -- A TRUNCATE gives a table a new file, and a foreign table has none.
    select id, keep, (table amends.watch) and (
        select bool_or(relation = 0 and file = amends.home()) -- the list is this database's, and not a copied one
        and not bool_or(relation <> 0 and (
            file is null or file <> pg_relation_filenode(relation)
            or not current_setting('track_counts')::boolean
            or pg_stat_get_xact_tuples_inserted(relation) + pg_stat_get_xact_tuples_updated(relation)
                + pg_stat_get_xact_tuples_deleted(relation) > 0))
        from amends.uncovered
    ) is true as is_logged into own from amends.installation;
    if not own.is_logged then
        unprotected := unprotected || amends.list_unlogged(tag, writers);
    end if;
    if unprotected <> '{}' and amends.rows_max() is not null then
        raise 'amends: the transaction was rolled back, because it has %, and so could not be undone.', unprotected[1]
            using errcode = 'AM005';
    end if;
    if writers <> '' then
        if current_setting('amends.observe', true) is distinct from 'on' then
            execute 'close amends_unrecorded';
        end if;
        -- If the client freezes before COMMIT, the server releases its row locks.
        ignored := set_config('amends.writers', '', true) || set_config('amends.entered', '', true)
            || set_config('idle_in_transaction_session_timeout', '15s', true);
    end if;
    return amends.describe_writes(tag) || jsonb_build_object(
        'database', current_database() || '/' || own.id, 'keep_ms', (extract(epoch from own.keep) * 1000)::bigint,
        'setting', current_setting('amends.tag', true), 'writers', writers, 'unprotected', unprotected);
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

-- Names the tables in which someone else has changed or deleted a row of the transactions that this one repeats. It
-- looks at 100 rows, and only at those with a primary key. The settings are those of `capture`.
create or replace function amends.list_changed_tables(wanted uuid[]) returns text language plpgsql security definer
set search_path = pg_catalog, pg_temp set datestyle = 'ISO' set intervalstyle = 'postgres' set extra_float_digits = 3
set timezone = 'UTC' set bytea_output = 'hex' set lc_monetary = 'C' set row_security = off as $$
declare
    entry record;
    present record;
    names text[] := '{}';
begin
    for entry in
        select c.relation, c.row_hash, c.after, s.keys, amends.pick(coalesce(c.after, c.before), s.keys) as key_values,
            s.counters || s.loose as ignored, amends.list_changed(c.after, (
                select before from amends.changes first
                where (first.row_hash, first.relation) = (c.row_hash, c.relation) and first.tag = any(wanted)
                order by written_at limit 1)) as updated -- null for a new row
        from amends.changes c join amends.shapes s on s.id = c.shape
        where c.tag = any(wanted) and s.keys is not null and not exists (
            select from amends.changes later -- These characters of a tag name its workflow block.
            where (later.row_hash, later.relation) = (c.row_hash, c.relation) and later.written_at > c.written_at
                and substr(later.tag::text, 15, 9) = substr(c.tag::text, 15, 9))
        limit 100
    loop
        select before as image into present from amends.changes -- The repeat may have written the row itself.
        where transaction = pg_current_xact_id() and (row_hash, relation) = (entry.row_hash, entry.relation)
        order by written_at limit 1;
        if not found then
            execute format('select operator(amends.#) t.* as image from only %s t where %s', entry.relation::regclass, (
                select string_agg(format('%I = %L', name, value), ' and ')
                from unnest(entry.keys, entry.key_values) pairs (name, value))) into present;
        end if;
        if (present.image is null) <> (entry.after is null) or exists (
            select from unnest(amends.list_changed(entry.after, present.image)) name
            join unnest(amends.list_changed(present.image, entry.after)) kept (name) using (name) -- after a migration
            where name = any(entry.updated) is not false and name = any(entry.ignored) is not true)
        then
            names := names || coalesce(pg_partition_root(entry.relation), entry.relation)::regclass::text;
        end if;
    end loop;
    return (select string_agg(distinct name, ', ') from unnest(names) name);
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
        'role', quote_ident(session_user), 'rows_max', rows_max, 'reads_last_comment', true,
        'is_guarded', rows_max is not null and not amends.may_run_ddl(session_user) and (
            current_setting('amends.tag', true) = 'required' or session_user in (select role from amends.guards)),
        'older_sessions', array(select pid from amends.unguarded_sessions() where role = session_user limit 5),
        'uncovered', array(select relation::text from amends.tables where not is_excluded and (not is_covered
            or session_user in (select role from amends.guards) and not amends.applies_guard(relation)) limit 5)))
    from amends.installation, cast(amends.rows_max() as bigint) as rows_max
$$;

-- Refuses further writes under a tag, so that its counts are final. Returns null while a writer is still running.
create or replace function amends.close_tag(wanted uuid) returns text language plpgsql security definer
set search_path = pg_catalog, pg_temp as $$
begin
    if not pg_try_advisory_xact_lock(hashtextextended(wanted::text, 0)) then
        return null;
    end if;
    insert into amends.closed values (wanted) on conflict do nothing;
    return amends.to_token(amends.describe_writes(wanted)::json);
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
    delete from amends.shapes s where noted_at < earliest and case
        when noted_as = amends.home() and exists (select from pg_class where oid = s.relation) then exists (
            select from amends.shapes n
            where (n.relation, n.noted_as) = (s.relation, s.noted_as) and n.id > s.id and n.noted_at < earliest)
        else id not in (select distinct shape from amends.changes where shape is not null) end;
    perform amends.note_coverage(null); -- VACUUM FULL changes a file without an event
    return pruned;
end $$;

-- Changes to the schema -----------------------------------------------------------------------------------------------

-- Grows with each change of a definition, because that writes to the catalog. Null if the server does not count.
create or replace function amends.count_catalog_writes() returns text language sql
set search_path = pg_catalog, pg_temp as $$
    select sum(pg_stat_get_xact_tuples_inserted(oid) + pg_stat_get_xact_tuples_updated(oid)
        + pg_stat_get_xact_tuples_deleted(oid))::text
    from pg_class where oid < 16384 and relkind = 'r' and current_setting('track_counts')::boolean
$$;

create or replace function amends.refuse_ddl() returns event_trigger language plpgsql as $$
declare
    rows_max text := pg_catalog.current_setting('amends.rows_max', true);
begin
    if pg_catalog.to_regclass('amends.guards') is not null and pg_catalog.to_regproc('amends.rows_max') is not null
        and pg_catalog.current_setting('amends.is_installing', true) is distinct from 'on'
        and pg_catalog.has_table_privilege('amends.guards', 'SELECT')
    then -- a damaged installation must not block migrations
        rows_max := amends.rows_max();
    end if;
    if rows_max <> '' then
        raise 'amends: this role may not run %, because it cannot be undone. Nothing was changed.', tg_tag
            using errcode = 'AM006';
    elsif pg_catalog.current_setting('amends.tag', true) <> '' then -- only the first count is kept, as DDL can be nested
        perform pg_catalog.set_config('amends.catalog_writes', amends.count_catalog_writes(), true)
        where coalesce(pg_catalog.current_setting('amends.catalog_writes', true), '') = '';
    end if;
end $$;

-- Returns `shapes.casts`. Only a statement's text shows a conversion, and that text is not kept, as it can hold a secret.
create or replace function amends.find_casts(query text) returns jsonb language sql immutable
set search_path = pg_catalog, pg_temp as $$
    select case when query ~* '\malter\s+table\s' and query !~* '\mexecute\s+(?!function|procedure)' then (
        select coalesce(jsonb_object_agg(name, is_plain), '{}') from (
            select lower(trim(m[1], '"')), bool_and(clause ~* ('^"?(\w+)"?\s+(?:set\s+data\s+)?type\s+'
                '(\w+(?:\s+varying)?(?:\s*\([0-9 ,]+\))?(?:\[\])?)(?:\s+using\s+"?\1"?\s*::\s*\2)?\s*(?:,|;|$)'))
            from regexp_split_to_table(query, '\malter\s+(?:column\s+)?', 'i') clause,
                regexp_match(clause, '^("[^"]+"|\w+)\s+(?:set\s+data\s+)?type\s', 'i') m
            where m is not null group by 1) t (name, is_plain)) end
$$;

{backfills}

-- Notes the first DDL that changes a lasting object in a tagged transaction, covers new tables, and notes their shapes.
create or replace function amends.note_ddl() returns event_trigger language plpgsql security definer
set search_path = pg_catalog, pg_temp set jit = off as $$
declare
    created regclass;
    lasting text; -- the name of an object that is not temporary
    changed oid[];
    casts jsonb := '{}';
begin
    if current_setting('amends.is_installing', true) = 'on' or to_regproc('amends.note_shape') is null
        or num_nulls(to_regclass('amends.uncovered'), to_regclass('amends.secret'), to_regclass('amends.pending')) > 0
    then -- a damaged installation must not block migrations
        return;
    elsif tg_tag = 'REFRESH MATERIALIZED VIEW' then -- it only derives rows, and the next refresh does so again
        return;
    elsif tg_event = 'sql_drop' then
        select min(object_identity) filter (where original), array_agg(case when object_type in ('trigger', 'rule') then (
            select oid from pg_class where relname = address_names[2]::name
                and relnamespace = (select oid from pg_namespace where nspname = address_names[1]::name)
        ) else objid end) into lasting, changed from pg_event_trigger_dropped_objects() where not is_temporary;
    else
        select min(coalesce(object_identity, object_type)), array_agg(relation) into lasting, changed
        from pg_event_trigger_ddl_commands() left join lateral (
            select objid where classid = 'pg_class'::regclass
            union all select indrelid from pg_index where classid = 'pg_class'::regclass and indexrelid = objid
            union all select tgrelid from pg_trigger where classid = 'pg_trigger'::regclass and oid = objid
            union all select tgrelid from pg_trigger where classid = 'pg_proc'::regclass and tgfoid = objid
            union all select ev_class from pg_rewrite where classid = 'pg_rewrite'::regclass and oid = objid
        ) t (relation) on true where schema_name is distinct from 'pg_temp';
        for created in
            select objid from pg_event_trigger_ddl_commands() where object_type = 'table'
                and command_tag in ('CREATE TABLE', 'CREATE TABLE AS', 'SELECT INTO') and schema_name <> 'pg_temp'
        loop
            call amends.cover(created);
            perform amends.watch_migrations();
        end loop;
    end if;
    if lasting is null then
        return;
    elsif tg_tag in ('ALTER SCHEMA', 'ALTER TYPE', 'ALTER DOMAIN', 'ALTER EXTENSION') then
        changed := null; -- they can rename what any table's definition names
    else
        changed := array(
            with recursive tree (oid) as (
                select unnest(changed) union select inhrelid from tree join pg_inherits on inhparent = tree.oid)
            table tree);
    end if;
    if tg_tag = 'ALTER TABLE' then
        casts := amends.find_casts(current_query());
        -- Only a partition, or a table that has the triggers: a table that was merely renamed keeps its coverage.
        for created in
            select relation from amends.pending join pg_class c on c.oid = relation, lateral (
                select array_agg(tgenabled) from pg_trigger where tgrelid = c.oid and tgname = 'amends_rows') t (modes)
            where relation = any(changed) and modes is distinct from '{D}'
                and (relispartition and current_query() ~* '\mattach\M' or modes = '{O}' and not is_unwanted)
        loop
            call amends.cover(created);
        end loop;
    end if;
    perform set_config('amends.has_unchecked_ddl', 'on', true);
    perform amends.note_coverage(changed), amends.note_shapes(changed, casts), amends.note_backfills();
    if current_setting('amends.tag', true) <> '' then
        perform set_config('amends.shape_of', '', true);
        perform set_config('amends.unprotected', format('the command %s on %s', tg_tag, lasting), true)
        where coalesce(current_setting('amends.unprotected', true), '') = ''
            and (amends.count_catalog_writes() = current_setting('amends.catalog_writes', true)) is not true;
    end if;
end $$;

do $$
declare
    each record;
begin
    for each in
        select name, event, function, mode, evtenabled from (values
            ('amends_guard', 'ddl_command_start', 'refuse_ddl', 'O'), ('amends_ddl', 'ddl_command_end', 'note_ddl', 'A'),
            ('amends_drop', 'sql_drop', 'note_ddl', 'A')) t (name, event, function, mode)
        left join pg_event_trigger on evtname = name where evtenabled::text is distinct from mode
    loop
        if each.evtenabled is null then
            execute format('create event trigger %s on %s execute function amends.%s()',
                each.name, each.event, each.function);
        end if;
        execute format('alter event trigger %s enable %s', each.name, case each.mode when 'A' then 'always' end);
    end loop;
exception when insufficient_privilege then null; -- only a superuser may; `amends postgres check` reports it
end $$;

-- Privileges ----------------------------------------------------------------------------------------------------------

-- The log holds whole rows, so the database's default privileges must not open it. A role keeps them only if it may
-- run undos. On a table from an earlier installation, so does one that may write to `closed`, as a compensator may.
do $$
declare
    each record;
begin
    for each in
        with defaults as (select (aclexplode(defaclacl)).grantee from pg_default_acl)
        select distinct c.oid::regclass as relation, grantee from pg_class c, aclexplode(relacl)
        where relnamespace = 'amends'::regnamespace and grantee <> relowner and case when grantee = 0 then true
            else grantee in (table defaults) and not has_parameter_privilege(grantee, 'session_replication_role', 'SET')
                and not (c.oid = any(current_setting('amends.earlier_tables')::oid[])
                    and has_table_privilege(grantee, 'amends.closed', 'UPDATE')) end
    loop
        execute format('revoke all on %s from %s cascade', each.relation,
            case each.grantee when 0 then 'public' else each.grantee::regrole::text end);
    end loop;
    for each in
        select distinct grantee from pg_namespace, aclexplode(nspacl)
        where nspname = 'amends' and grantee not in (0, nspowner) and privilege_type = 'CREATE'
    loop
        execute format('revoke create on schema amends from %s cascade', each.grantee::regrole);
    end loop;
end $$;
revoke create on schema amends from public;
grant usage on schema amends to public;
-- A function that is no SECURITY DEFINER fails for a caller who may not use its tables.
grant execute on all routines in schema amends to public;
grant select on amends.installation, amends.declarations, amends.tables, amends.pending, amends.watch,
    amends.guards to public;
grant select (id, relation, noted_as, definition, casts) on amends.shapes to public; -- the catalog is public too
do $$
declare
    owner regrole := (select proowner from pg_proc where oid = 'amends.capture()'::regprocedure);
    added regprocedure;
begin -- a superuser may be upgrading an owner's installation, whose functions run as that owner
    execute format('grant all on all tables in schema amends to %s', owner);
    for added in select oid from pg_proc where pronamespace = 'amends'::regnamespace and proowner <> owner loop
        execute format('alter routine %s owner to %s', added, owner);
    end loop;
end $$;
