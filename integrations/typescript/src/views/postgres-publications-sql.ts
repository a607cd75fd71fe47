// The queries that find published schemas, and describe their SQL views.
// Each returns one column of text. `integrations/views_sql_test.py` compares them with those of the other client.

/**
 * Comments in the function of a published schema name its view, the schema that has the tables, the version and the
 * maximum age. Publications from 0.3.0 lack the last two. `reads` is null for a detached SQL view.
 */
const PUBLICATIONS = `
  WITH publications AS (
    SELECT nspname::text AS name, marker[1] AS view_id, marker[2] AS source, p.oid AS function_id,
      substring(prosrc FROM 'Version ([0-9a-f]+)') AS version_id,
      substring(prosrc FROM 'maximum age ([0-9]+|Infinity)') AS max_age_ms,
      pg_get_userbyid(proowner) = current_user AS is_own
    FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace,
      regexp_match(prosrc, 'Leat view ([0-9a-f]+) in schema ([0-9a-z_]+)') AS marker
    WHERE proname = 'leat_require_tables' AND pg_has_role(proowner, 'USAGE')
  ), sql_views AS NOT MATERIALIZED (
    SELECT p.name, c.oid, (
      SELECT min(nspname::text)
      FROM pg_depend used JOIN pg_class t ON (t.tableoid, t.oid) = (used.refclassid, used.refobjid)
        JOIN pg_namespace n ON n.oid = t.relnamespace
      WHERE (used.classid, used.objid) = (r.tableoid, r.oid) AND t.oid != c.oid
    ) AS reads
    FROM publications p JOIN pg_depend d ON (d.refclassid, d.refobjid) = ('pg_proc'::regclass, p.function_id)
      JOIN pg_rewrite r ON (r.tableoid, r.oid) = (d.classid, d.objid) JOIN pg_class c ON c.oid = r.ev_class
    WHERE c.relkind = 'v' AND c.relnamespace = quote_ident(p.name)::regnamespace
  )`;

/** Whether no SQL view of the publication `p` has tables behind it. */
const IS_DETACHED = `NOT EXISTS (SELECT FROM sql_views v WHERE v.name = p.name AND reads IS NOT NULL OFFSET 0)`;

/** The names under which the schema `$1` is published. */
export const NAMES = `${PUBLICATIONS}
  SELECT name FROM publications WHERE source = $1 ORDER BY name`;

/** The names under which any version of the view with the id `$1` is published. */
export const NAMES_OF_VIEW = `${PUBLICATIONS}
  SELECT name FROM publications WHERE view_id = $1 ORDER BY name`;

/** The names of the view with the id `$1` whose SQL views have no tables behind them. */
export const DETACHED_NAMES = `${PUBLICATIONS}
  SELECT name FROM publications p WHERE view_id = $1 AND ${IS_DETACHED}`;

/**
 * The publications of the view `$2` in the version `$3` that do not read the schema `$1`, as JSON. One from 0.3.0 shows
 * its version only by the name of its source, which then begins with `$4`.
 */
export const CANDIDATES = `${PUBLICATIONS}
  SELECT json_build_array(name, source, max_age_ms, ${IS_DETACHED})::text
  FROM publications p WHERE view_id = $2 AND (version_id = $3 OR starts_with(source, $4))
    AND (is_own OR source = $1)
    AND (source != $1 OR ${IS_DETACHED})
  ORDER BY name`;

/** What the schema `$1` has, apart from a publication of the view with the id `$2`. */
export const OTHER_CONTENT = `${PUBLICATIONS}
  SELECT 'the tables of another view or stream' FROM publications WHERE name = $1 AND view_id != $2
  UNION ALL
  SELECT 'a publication of another role' FROM publications WHERE name = $1 AND NOT is_own
  UNION ALL
  SELECT 'the ' || pg_describe_object(classid, objid, 0)
  FROM pg_depend d JOIN pg_namespace n ON (n.tableoid, n.oid) = (d.refclassid, d.refobjid)
  WHERE nspname = $1 AND deptype = 'n' AND (classid, objid) NOT IN (
    SELECT 'pg_proc'::regclass::oid, function_id FROM publications
    UNION SELECT 'pg_class'::regclass::oid, oid FROM sql_views WHERE name = $1
  )`;

/** The owner of the schema `$1`, unless that is the current role. */
export const OTHER_OWNER = `
  SELECT nspowner::regrole::text FROM pg_namespace WHERE nspname = $1 AND pg_get_userbyid(nspowner) != current_user`;

/** A row if the schema `$1` has the table with the time of its last catch-up. */
export const HAS_CAUGHT_UP = `
  SELECT relname::text FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
  WHERE nspname = $1 AND relname = 'leat_caught_up'`;

/**
 * The statement, if one is needed, that defines the function of the published schema `$1`, for the view `$2`, the
 * source `$3`, the version `$4` and the maximum age `$5`. The function runs as its owner, because readers have no right
 * to the source. `leat_status` passes null. `pg_restore` turns `check_function_bodies` off, and refreshes materialized
 * views from tables that are as old as the dump.
 */
export const DEFINING_GATE = `
  SELECT format(
    'CREATE SCHEMA IF NOT EXISTS %1$I;
    CREATE OR REPLACE FUNCTION %1$I.leat_require_tables(are_built boolean) RETURNS boolean
      LANGUAGE plpgsql STABLE PARALLEL SAFE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS %2$L;
    GRANT EXECUTE ON FUNCTION %1$I.leat_require_tables(boolean) TO PUBLIC',
    $1::text, body
  ) FROM format($body$
    DECLARE caught_up_at timestamptz;
    BEGIN
      -- Leat view %1$s in schema %2$s
      -- Version %3$s, maximum age %4$s ms
      IF are_built IS NULL THEN RETURN true; END IF;
      -- Once the source is dropped, a reader could put code under its name, which would run as the owner.
      IF NOT are_built OR NOT EXISTS (
        SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
        WHERE nspname = %2$L AND relname = 'leat_caught_up' AND pg_get_userbyid(relowner) = current_user
      ) THEN
        RAISE object_not_in_prerequisite_state USING
          MESSAGE = 'The published tables are being built again, or were dropped',
          HINT = 'Try again later. If the error lasts, publish the view again.';
      END IF;
      SELECT at INTO caught_up_at FROM %2$I.leat_caught_up;
      IF extract(epoch FROM statement_timestamp() - caught_up_at) * 1000 > %4$L::float8
        AND current_setting('check_function_bodies')::boolean
      THEN
        RAISE object_not_in_prerequisite_state USING
          MESSAGE = 'The published tables have had no catch-up since ' || date_trunc('second', caught_up_at)
            || '. Read or follow their view, or publish the version that you run';
      END IF;
      RETURN true;
    END
  $body$, $2::text, $3::text, $4::text, $5::text) AS body
  WHERE NOT EXISTS (
    SELECT FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace
    WHERE nspname = $1 AND proname = 'leat_require_tables' AND prosrc = body
  )`;

/**
 * The columns of the relation `c`, each with its name, its type, the type that 0.3.0 has published, and the name that
 * it had before it was gone. A type or collation from the schema of the relation would keep that schema from being
 * dropped. So such a domain counts as its base type, and all else as text.
 */
const COLUMNS = `array(
    SELECT json_build_array(
      attname,
      CASE WHEN c.relnamespace IN (base.typnamespace, l.collnamespace) OR (is_array AND base.typcategory = 'A')
        THEN as_text
        ELSE format_type(base.oid, typmod) || CASE WHEN is_array THEN '[]' ELSE '' END
          || coalesce(' COLLATE ' || l.oid::regcollation, '') END,
      CASE WHEN t.typnamespace = c.relnamespace THEN as_text END,
      CASE WHEN attname ~ '^leat_gone_' THEN substring(col_description(c.oid, attnum) FROM '^Formerly (.*)') END
    )
    FROM pg_attribute JOIN pg_type t ON t.oid = atttypid LEFT JOIN pg_collation l ON l.oid = attcollation,
      concat(CASE t.typcategory WHEN 'A' THEN 'text[]' ELSE 'text' END, ' COLLATE "default"') AS as_text,
      LATERAL (
        WITH RECURSIVE types (type_id, typmod, is_array, depth) AS (
          SELECT atttypid, atttypmod, false, 0
          UNION ALL
          SELECT CASE typtype WHEN 'd' THEN typbasetype ELSE typelem END, typtypmod,
            is_array OR typtype != 'd', depth + 1
          FROM types JOIN pg_type ON pg_type.oid = type_id
          WHERE typnamespace = c.relnamespace AND (typtype = 'd' OR (typcategory = 'A' AND NOT is_array))
        )
        SELECT * FROM types ORDER BY depth DESC LIMIT 1
      ) AS innermost JOIN pg_type base ON base.oid = type_id
    WHERE attrelid = c.oid AND attnum > 0 ORDER BY attnum
  )`;

/**
 * The SQL views of the published schema `$1`, as JSON: the name, the columns, the schema that it reads, and whether its
 * comment is `$2`. A `leat_status` from 0.3.0 would fail with the reports, so it counts as reading another schema.
 */
export const SQL_VIEWS = `${PUBLICATIONS}
  SELECT json_build_array(
    c.relname,
    ${COLUMNS},
    CASE WHEN c.relname != 'leat_status' OR reads IS NULL THEN reads
      WHEN strpos(pg_get_viewdef(c.oid), 'leat_require_tables(true)') = 0 THEN reads ELSE '' END,
    obj_description(c.oid, 'pg_class') IS NOT DISTINCT FROM $2
  )::text
  FROM (SELECT DISTINCT oid, reads FROM sql_views WHERE name = $1) AS v JOIN pg_class c USING (oid)
  ORDER BY c.relname`;

/** The user's tables in the schema `$1`, as JSON: the name, the columns, and whether it has row security. */
export const TABLES = `
  SELECT json_build_array(c.relname, ${COLUMNS}, c.relrowsecurity)::text FROM pg_class c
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

/** The process id and the transaction of each other session that has locked a relation in the schema `$1`. */
export const LOCK_HOLDERS = `
  SELECT DISTINCT pid || ' ' || virtualtransaction
  FROM pg_locks l JOIN pg_class c ON c.oid = l.relation JOIN pg_namespace n ON n.oid = c.relnamespace
    JOIN pg_database d ON d.oid = l.database
  WHERE nspname = $1 AND datname = current_database() AND granted AND pid != pg_backend_pid() ORDER BY 1`;
