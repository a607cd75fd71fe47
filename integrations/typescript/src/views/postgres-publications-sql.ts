// The queries that find published schemas, and describe their SQL views.
// Each returns one column of text. The client for Python has the same queries.

/** A comment in the function of a published schema names its view, and the schema that has the tables. */
const PUBLICATIONS = `
  WITH publications AS (
    SELECT nspname::text AS name, marker[1] AS view_id, marker[2] AS source, p.oid AS function_id
    FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace,
      regexp_match(prosrc, 'Leat view ([0-9a-f]+) in schema ([0-9a-z_]+)') AS marker
    WHERE proname = 'leat_require_tables' AND pg_has_role(proowner, 'USAGE')
  ), sql_views AS (
    SELECT p.name, r.oid AS rule_id, c.oid
    FROM publications p JOIN pg_depend d ON (d.refclassid, d.refobjid) = ('pg_proc'::regclass, p.function_id)
      JOIN pg_rewrite r ON (r.tableoid, r.oid) = (d.classid, d.objid) JOIN pg_class c ON c.oid = r.ev_class
    WHERE c.relkind = 'v' AND c.relnamespace = quote_ident(p.name)::regnamespace
  )`;

/** The names under which the schema `$1` is published. */
export const NAMES = `${PUBLICATIONS}
  SELECT name FROM publications WHERE source = $1 ORDER BY name`;

/** The names of the view with the id `$1` whose SQL views have no tables behind them. */
export const DETACHED_NAMES = `${PUBLICATIONS}
  SELECT name FROM publications p WHERE view_id = $1 AND NOT EXISTS (
    SELECT FROM sql_views v JOIN pg_depend d ON (d.classid, d.objid) = ('pg_rewrite'::regclass, v.rule_id)
    WHERE v.name = p.name AND d.refclassid = 'pg_class'::regclass AND d.refobjid != v.oid
  )`;

/** What the schema `$1` has, apart from a publication of the view with the id `$2`. */
export const OTHER_CONTENT = `${PUBLICATIONS}
  SELECT 'the tables of another view or stream' FROM publications WHERE name = $1 AND view_id != $2
  UNION ALL
  SELECT 'the ' || pg_describe_object(classid, objid, 0)
  FROM pg_depend d JOIN pg_namespace n ON (n.tableoid, n.oid) = (d.refclassid, d.refobjid)
  WHERE nspname = $1 AND deptype = 'n' AND (classid, objid) NOT IN (
    SELECT 'pg_proc'::regclass::oid, function_id FROM publications
    UNION SELECT 'pg_class'::regclass::oid, oid FROM sql_views
  )`;

/**
 * The name of each relation `c` with its columns, as JSON. A type or collation from the schema of the relation
 * would keep that schema from being dropped, so such a column counts as text.
 */
const COLUMNS = `
  SELECT json_build_array(c.relname, array(
    SELECT json_build_object('name', attname, 'type', CASE
      WHEN c.relnamespace IN (t.typnamespace, l.collnamespace)
        THEN CASE t.typcategory WHEN 'A' THEN 'text[]' ELSE 'text' END || ' COLLATE "default"'
      ELSE format_type(atttypid, atttypmod) || coalesce(' COLLATE ' || l.oid::regcollation, '') END)
    FROM pg_attribute JOIN pg_type t ON t.oid = atttypid LEFT JOIN pg_collation l ON l.oid = attcollation
    WHERE attrelid = c.oid AND attnum > 0 ORDER BY attnum
  ))::text FROM pg_class c`;

/** The SQL views of the published schema `$1`. */
export const SQL_VIEWS = `${PUBLICATIONS} ${COLUMNS}
  WHERE c.oid IN (SELECT oid FROM sql_views WHERE name = $1) ORDER BY c.relname`;

/** The user's tables in the schema `$1`. */
export const TABLES = `${COLUMNS}
  WHERE c.relnamespace = $1::text::regnamespace AND c.relkind IN ('r', 'p') AND NOT c.relispartition
    AND c.relname !~ '^leat_' ORDER BY c.relname`;

/** The privileges on the SQL view `$1` and its columns, as JSON, apart from those of its owner. */
export const GRANTS = `
  SELECT json_build_object(
    'column', attname,
    'privilege', privilege_type,
    'grantee', CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END,
    'option', CASE WHEN is_grantable THEN 'WITH GRANT OPTION' ELSE '' END
  )::text FROM (
    SELECT NULL::name AS attname, relacl AS acl FROM pg_class WHERE oid = $1::text::regclass
    UNION ALL SELECT attname, attacl FROM pg_attribute WHERE attrelid = $1::text::regclass
  ) AS acls, aclexplode(acl) WHERE grantee != grantor`;
