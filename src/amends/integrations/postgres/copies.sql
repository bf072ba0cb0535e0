-- Lets amends' tables be dumped and replicated. This is a part of `schema.sql`.
--
-- They identify a table by its oid. A regclass would travel as a name, and stop a copy that lacks that table. In a copy,
-- the same oid means nothing or another table, so each shape says where it was noted. See `undo/copies.py`.

-- Identifies the databases that share their oids with this one, such as its physical standbys. It is declared immutable
-- so that a session's plans compute it once.
create or replace function amends.home() returns oid language sql immutable security definer
set search_path = pg_catalog, pg_temp
as $$ select hashtext(system_identifier || ' ' || 'amends.shapes'::regclass::oid)::oid from pg_control_system() $$;

-- Releases before 0.6.0 stored a regclass. A subscriber keeps that type, which takes the values of any release.
do $$
declare
    earlier regclass;
begin
    for earlier in
        select attrelid from pg_attribute
        where attrelid = any('{amends.changes, amends.shapes, amends.uncovered}'::regclass[]) and attname = 'relation'
            and atttypid = 'regclass'::regtype and attrelid not in (select srrelid from pg_subscription_rel)
        order by attrelid <> 'amends.shapes'::regclass, attrelid -- in the order in which a workflow locks them
    loop
        execute format('alter table %s alter relation type oid', earlier); -- this rewrites no rows
        if earlier = 'amends.shapes'::regclass then
            alter table amends.shapes alter parents type oid[];
            update amends.shapes set noted_as = amends.home() where noted_as = (definition ->> 'oid')::oid;
        end if;
    end loop;
end $$;

-- On a subscriber, the publisher's rows replace those that its own installation has inserted.
create or replace function amends.make_room() returns trigger language plpgsql set search_path = pg_catalog, pg_temp as $$
begin
    if tg_table_name = 'declarations' then
        delete from amends.declarations
        where (schema_name, table_name, column_name) = (new.schema_name, new.table_name, new.column_name);
    else
        execute format('delete from %s', tg_relid::regclass);
    end if;
    return new;
end $$;
do $$
declare
    filled regclass;
begin
    for filled in
        select unnest('{amends.installation, amends.secret, amends.declarations}'::regclass[])
        except select tgrelid from pg_trigger where tgname = 'amends_copy'
    loop
        execute format('create trigger amends_copy before insert on %1$s for each row execute function amends.make_room(); '
            'alter table %1$s enable replica trigger amends_copy', filled);
    end loop;
end $$;
