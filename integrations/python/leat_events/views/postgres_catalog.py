"""The queries that find what a view has done wrong in PostgreSQL. Each takes the name of its schema."""

from typing import Protocol


class Texts(Protocol):
    async def __call__(self, statement: str, *values: str) -> list[str]:
        """Runs a statement with the values `$1`, `$2` and so on, and returns its only column."""


def quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


# A transaction keeps a stronger lock on each relation that it has created, changed, or tied to a foreign key.
# To advance a sequence, as an event trigger of the database may, stores none of the view's data.
SELECT_WRITTEN_OUTSIDE = """
SELECT DISTINCT relation::regclass::text FROM pg_locks JOIN pg_class ON pg_class.oid = relation
WHERE pid = pg_backend_pid() AND mode NOT IN ('AccessShareLock', 'RowShareLock') AND relpersistence != 't'
    AND relnamespace::regnamespace::text NOT IN (?, 'pg_catalog', 'pg_toast')
    AND (relkind, mode) != ('S', 'RowExclusiveLock')
"""

# Types and functions leave no lock. A row that is visible although its transaction is in progress is our own.
# An extension and its parts serve the whole database.
SELECT_CREATED_OUTSIDE = """
SELECT pg_describe_object(classid, objid, 0) FROM pg_depend, pg_namespace AS own
WHERE own.nspname = ? AND refclassid = 'pg_namespace'::regclass AND refobjid != own.oid
    AND CASE WHEN objid > own.oid AND age(pg_depend.xmin) <= 0
        THEN txid_status(txid_current() - age(pg_depend.xmin)) = 'in progress' END
    AND classid != 'pg_extension'::regclass
    AND (classid, objid) NOT IN (SELECT classid, objid FROM pg_depend WHERE deptype = 'e')
"""

# Without its operators in the search path, a string type of an extension is silently compared as text.
SELECT_FOREIGN_STRINGS = """
WITH RECURSIVE used (name, type, namespace) AS (
    SELECT relname || '.' || attname, atttypid, relnamespace
    FROM pg_attribute JOIN pg_class ON pg_class.oid = attrelid
    WHERE relnamespace = ?::regnamespace AND relkind NOT IN ('i', 'I')
    UNION
    SELECT name, CASE typtype WHEN 'd' THEN typbasetype ELSE typelem END, namespace
    FROM used JOIN pg_type ON pg_type.oid = type
)
SELECT name, type::regtype::text FROM used JOIN pg_type ON pg_type.oid = type
WHERE typcategory = 'S' AND typtype = 'b' AND typnamespace NOT IN (namespace, 'pg_catalog'::regnamespace)
"""
