"""The queries that find other people's objects in and around the schema of a view, whose name is `$1`.

Each returns one column of text. `integrations/views_sql_test.py` compares them with those of the other client.
"""

# The comment on `leat_view` has a line for each object of the view. Schemas from 0.2.0 have no such list.
LIST = "obj_description(to_regclass('leat_view'), 'pg_class')"

# The line for a row of `pg_identify_object`. It stays the same if the schema is renamed.
LINE = "type || ' ' || replace(identity, quote_ident($1), '') || chr(10)"

# `inside` has the schema, its objects, and their parts, such as columns. `listed` has those that could be somebody
# else's, and `added` those that are: the list lacks them, or there is no list and they have another owner.
INSIDE = f"""
WITH RECURSIVE inside (classid, objid) AS (
  SELECT tableoid, oid FROM pg_namespace WHERE nspname = $1::text
  UNION
  SELECT d.classid, d.objid FROM inside i JOIN pg_depend d ON (d.refclassid, d.refobjid) = (i.classid, i.objid)
  WHERE (d.deptype != 'n' OR d.refclassid = 'pg_namespace'::regclass OR d.classid = 'pg_cast'::regclass)
    AND d.classid::regclass::text !~ '^pg_publication'
    AND NOT EXISTS (
      SELECT FROM pg_depend home JOIN pg_namespace n ON (n.tableoid, n.oid) = (home.refclassid, home.refobjid)
      WHERE (home.classid, home.objid) = (d.classid, d.objid) AND nspname != $1
    )
), listed AS (
  SELECT classid, objid, {LINE} AS line
  FROM inside i, pg_identify_object(classid, objid, 0)
  WHERE type IN (
      'table', 'foreign table', 'view', 'materialized view', 'sequence', 'index', 'statistics object',
      'type', 'function', 'procedure', 'aggregate', 'trigger', 'rule', 'policy'
    )
    AND schema IS DISTINCT FROM 'pg_toast' AND name IS DISTINCT FROM 'leat_caught_up'
    AND NOT EXISTS (
      SELECT FROM pg_depend d WHERE (d.classid, d.objid) = (i.classid, i.objid) AND d.deptype IN ('i', 'e', 'P')
        AND d.refobjid != i.objid
    )
), added AS (
  SELECT classid, objid FROM listed
    LEFT JOIN pg_class c ON (c.tableoid, c.oid) = (classid, objid)
    LEFT JOIN pg_proc p ON (p.tableoid, p.oid) = (classid, objid)
  WHERE coalesce(
    strpos({LIST}, chr(10) || line) = 0,
    coalesce(relowner, proowner) != (SELECT nspowner FROM pg_namespace WHERE nspname = $1)
  )
), own_tables AS (
  SELECT oid, relkind, relname, CASE relkind WHEN 'r' THEN 'ONLY ' ELSE '' END || oid::regclass AS target
  FROM pg_class WHERE relkind IN ('r', 'p', 'm') AND (tableoid, oid) IN (TABLE inside EXCEPT TABLE added)
)
"""

# PostgreSQL stores the query of an SQL view as a rule, which would mean nothing to the user.
DESCRIPTION = "replace(pg_describe_object(d.classid, d.objid, d.objsubid), 'rule _RETURN on ', '')"

# The statement that lists what the schema has now, so that later objects can be told apart.
LISTING = f"""{INSIDE}
SELECT format('COMMENT ON TABLE %I.leat_view IS %L', $1, 'Created with:' || chr(10) || string_agg(line, ''))
FROM listed
"""

# The statement, if one is needed, that adds the relations which this transaction has created, and the tables to which
# it has written. Its locks show them.
EXTENDING_LIST = f"""
SELECT format('COMMENT ON TABLE %I.leat_view IS %L', $1::text, {LIST} || string_agg(DISTINCT line, ''))
FROM pg_locks l JOIN pg_class c ON c.oid = l.relation,
  pg_identify_object(c.tableoid, c.oid, 0), concat({LINE}) AS line
WHERE pid = pg_backend_pid() AND schema = $1 AND strpos({LIST}, chr(10) || line) = 0
  AND (mode = 'AccessExclusiveLock' OR (mode = 'RowExclusiveLock' AND relkind = 'r'))
HAVING count(*) > 0
"""

# The statement that locks all tables. Every transaction begins with `leat_view`, so that order avoids deadlocks.
LOCKING = f"""{INSIDE}
SELECT 'LOCK TABLE ' || string_agg(target, ', ' ORDER BY relname != 'leat_view')
FROM own_tables WHERE relkind != 'm' HAVING count(*) > 0
"""

# The objects of others that `DROP SCHEMA … CASCADE` would drop or change.
FOREIGN_OBJECTS = f"""{INSIDE}
SELECT DISTINCT {DESCRIPTION} FROM (
  SELECT d.classid, d.objid, d.objsubid
  FROM inside i JOIN pg_depend d ON (d.refclassid, d.refobjid) = (i.classid, i.objid)
  WHERE (d.classid, d.objid) NOT IN (TABLE inside)
  UNION SELECT classid, objid, 0 FROM added
) AS d ORDER BY 1
"""

# The statement that empties the tables. `TRUNCATE` refuses a table to which a foreign key refers, and `DELETE` could
# cascade to the rows of others. So such a key is lifted meanwhile. If the role cannot do that, nothing changes.
EMPTYING = f"""{INSIDE}, foreign_keys AS (
  SELECT oid, conname, conrelid::regclass AS source FROM pg_constraint
  WHERE contype = 'f' AND conparentid = 0
    AND confrelid IN (SELECT oid FROM own_tables) AND conrelid NOT IN (SELECT oid FROM own_tables)
), steps (step, statement) AS (
  SELECT 1, format('ALTER TABLE %s DROP CONSTRAINT %I', source, conname) FROM foreign_keys
  UNION ALL SELECT 2, 'TRUNCATE ' || string_agg(target, ', ') FROM own_tables WHERE relkind != 'm'
  UNION ALL SELECT 3, format('REFRESH MATERIALIZED VIEW %s WITH NO DATA', target) FROM own_tables WHERE relkind = 'm'
  UNION ALL SELECT 4, format('ALTER TABLE %s ADD CONSTRAINT %I ', source, conname)
    || pg_get_constraintdef(oid) || ' NOT VALID' FROM foreign_keys
  UNION ALL SELECT 5, format('COMMENT ON CONSTRAINT %I ON %s IS ', conname, source)
    || quote_nullable(obj_description(oid, 'pg_constraint')) FROM foreign_keys
)
SELECT format('DO %L', format(
  'BEGIN %s EXCEPTION WHEN insufficient_privilege OR feature_not_supported OR wrong_object_type THEN NULL; END',
  string_agg(statement || ';', ' ' ORDER BY step)
)) FROM steps
"""

# The tables that have not been emptied.
FILLED_TABLES = f"""{INSIDE}
SELECT relname::text FROM own_tables WHERE pg_relation_size(oid) > 0 ORDER BY 1
"""

# The populated materialized views of others that read the schema, also indirectly. Each is JSON with two spellings of
# its name: that of SQL, and one without quotes.
COPIES = f"""{INSIDE}, readers (oid) AS (
  SELECT oid FROM pg_class WHERE (tableoid, oid) IN (TABLE inside) AND relname !~ '^leat_'
  UNION
  SELECT r.ev_class FROM readers JOIN pg_depend d ON (d.refclassid, d.refobjid) = ('pg_class'::regclass, readers.oid)
    JOIN pg_rewrite r ON (r.tableoid, r.oid) = (d.classid, d.objid)
)
SELECT json_build_array(format('%I.%I', nspname, relname), nspname || '.' || relname)::text
FROM readers JOIN pg_class c USING (oid) JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE relkind = 'm' AND relispopulated
  AND (to_regclass('leat_view') IS NULL OR c.oid NOT IN (SELECT oid FROM own_tables))
ORDER BY 1
"""

# The objects that depend on the SQL view `$1`, or on the type of its rows.
USERS_OF_VIEW = f"""
SELECT DISTINCT {DESCRIPTION}
FROM pg_class c JOIN pg_type t ON t.oid = c.reltype
  JOIN pg_depend d
    ON (d.refclassid, d.refobjid) IN ((c.tableoid, c.oid), (t.tableoid, t.oid), (t.tableoid, t.typarray))
WHERE c.oid = $1::text::regclass AND d.deptype != 'i' AND NOT EXISTS (
  SELECT FROM pg_rewrite r WHERE (r.tableoid, r.oid, r.ev_class, r.rulename) = (d.classid, d.objid, c.oid, '_RETURN')
) ORDER BY 1
"""

# The objects that depend on the column `$2` of the SQL view `$1`.
USERS_OF_COLUMN = f"""
SELECT DISTINCT {DESCRIPTION}
FROM pg_attribute a
  JOIN pg_depend d ON (d.refclassid, d.refobjid, d.refobjsubid) = ('pg_class'::regclass, attrelid, attnum)
WHERE attrelid = $1::text::regclass AND attname = $2 ORDER BY 1
"""

# The statement, if one is needed, that gives the client's own tables a replica identity. Without one, PostgreSQL
# refuses to update a table that logical replication covers.
SETTING_REPLICA_IDENTITY = """
SELECT string_agg(
  format('ALTER TABLE %I.%I REPLICA IDENTITY FULL', nspname, relname), '; ' ORDER BY relname != 'leat_view'
)
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE nspname = $1 AND relreplident != 'f'
  AND relname IN ('leat_view', 'leat_caught_up', 'leat_erased', 'leat_set_aside', 'leat_guard')
HAVING count(*) > 0
"""

# The schemas whose names begin with `$1`, unless their comment names another owner than `$2`.
RETIRED_SCHEMAS = """
SELECT nspname::text FROM pg_namespace
WHERE starts_with(nspname, $1)
  AND coalesce(substring(obj_description(oid, 'pg_namespace') FROM '^[0-9a-f]+$'), $2) = $2
"""

# The statements that keep the owner from the id of the build as a comment, and remove the checkpoint.
NOTING_OWNER = """
SELECT format('COMMENT ON SCHEMA %I IS %L; DELETE FROM leat_view', $1::text, owner)
FROM leat_view v, substring(v::text FROM '"(' || repeat('[0-9a-f]', 12) || ')-') AS owner
"""
