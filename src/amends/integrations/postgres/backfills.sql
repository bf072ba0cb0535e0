-- Notes the tables whose rows a migration has changed. This is a part of `schema.sql`.
--
-- A migration is a transaction outside workflows that changes a table's definition, or that writes to the version table
-- of Django or Alembic. Each table in which it has updated or deleted rows gets a copy of its shape, with the key
-- BACKFILL in `casts`, whose other keys are in lowercase. A new column would have stopped existing subscribers.
create or replace function amends.note_backfills() returns trigger language plpgsql security definer
set search_path = pg_catalog, pg_temp set jit = off as $$
declare
    root oid;
    shape amends.shapes;
begin
    if tg_table_schema = 'amends' and current_setting('amends.is_migrating') <> 'on' -- it has run for another shape
        or current_setting('amends.tag', true) <> ''
    then
        return null;
    end if;
    perform set_config('amends.is_migrating', '', true);
    -- The statistics can include the session's last transactions, and an INSERT takes the lock too, so both are needed.
    -- A rewrite by ALTER TABLE shows in neither.
    for root in
        select distinct coalesce(pg_partition_root(relation), relation) from pg_lock_status()
        where pid = pg_backend_pid() and mode = 'RowExclusiveLock'
            and exists (select from pg_trigger where tgrelid = relation and tgname = 'amends_rows' offset 0)
            and (pg_stat_get_xact_tuples_updated(relation) + pg_stat_get_xact_tuples_deleted(relation) > 0
                or not current_setting('track_counts')::boolean)
    loop
        shape := amends.note_shape(root, null);
        shape.id := amends.next_shape_id(shape.id);
        shape.casts := '{"BACKFILL": true}';
        shape.noted_at := clock_timestamp();
        insert into amends.shapes select shape.* where shape.relation is not null;
    end loop;
    return null;
end $$;

-- It is deferred, because a backfill usually follows its DDL.
do $$
begin
    if not exists (select from pg_trigger where tgrelid = 'amends.shapes'::regclass and tgname = 'amends_migration') then
        create constraint trigger amends_migration after insert on amends.shapes initially deferred for each row
        when (current_setting('amends.is_migrating', true) = 'on') execute function amends.note_backfills();
    end if;
end $$;

-- Both tools write their version after a migration's statements, in its transaction.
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
        execute format('create trigger amends_migration after insert or update or delete on %s '
            'execute function amends.note_backfills()', versions);
    end loop;
end $$;
