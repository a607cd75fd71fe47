"""Publishes the tables of a view under a stable name, as a schema with an SQL view for each table.

Grants and other people's objects belong to those SQL views, so they are replaced in place whenever PostgreSQL allows
that. Before the tables are dropped, the SQL views are *detached*: they keep their columns, and fail each query. The
first catch-up that completes the new tables points them there again. Each step is one transaction. See
docs/design/views.md.
"""

import json
from typing import NamedTuple

from ..errors import LeatError
from . import postgres_publications_sql as sql
from .database import Publication
from .postgres_catalog import Texts, quoted
from .postgres_dependents_sql import USERS_OF_VIEW

STATUS = "leat_status"
NAME_BYTES_MAX = 63
# Only published tables have this one beside them. It gets its row when the SQL views point to them.
CREATE_CAUGHT_UP = "CREATE TABLE IF NOT EXISTS leat_caught_up (at TIMESTAMPTZ NOT NULL)"
IS_PUBLISHED = "to_regclass('leat_caught_up') IS NOT NULL"
# A reader's snapshot can be older than the build. The tables of an empty stream never get `is_built`.
IS_BUILT = "EXISTS (SELECT FROM leat_view WHERE is_built = 1) OR EXISTS (SELECT FROM leat_caught_up)"
SELECT_STATUS = """
SELECT (SELECT nullif((cursor_json::json ->> 1)::bigint, 0) - 1 FROM leat_view) AS position,
    (SELECT at FROM leat_caught_up) AS caught_up_at
"""


class Column(NamedTuple):
    name: str
    type: str
    """It includes the collation."""


class Grant(NamedTuple):
    column: str | None
    privilege: str
    grantee: str
    option: str


class PostgresPublications:
    """The publications of one schema. The search path of the transaction must be that schema."""

    def __init__(self, texts: Texts, source: str) -> None:
        self._texts = texts
        self._source = source

    async def lock(self) -> None:
        await self._lock(f"source {self._source}")

    async def names(self) -> list[str]:
        return await self._texts(sql.NAMES, self._source)

    async def note_catch_up(self) -> bool:
        return bool(await self._texts("UPDATE leat_caught_up SET at = greatest(at, now()) RETURNING 1"))

    async def publish(self, publication: Publication | None) -> None:
        await self._texts(CREATE_CAUGHT_UP)
        is_attached = await self._texts("SELECT 1 FROM leat_caught_up")
        names = set() if is_attached else set(await self._locked_names())
        if publication:
            await self._claim(publication)
            names.add(publication.name)
        for name in sorted(names):
            await self._attach(name)
        if not await self.note_catch_up():
            await self._texts("INSERT INTO leat_caught_up VALUES (now())")

    async def prepare(self) -> None:
        """Tells the catch-ups of new tables that they are published."""
        if await self.names():
            await self._texts(CREATE_CAUGHT_UP)

    async def detach(self) -> None:
        """Readers lock an SQL view before its tables, so this must come before the locks of a drop."""
        await self.lock()
        for name in await self._locked_names():
            for view, columns in (await self._relations(sql.SQL_VIEWS, name)).items():
                nulls = ", ".join(f"NULL::{column.type} AS {quoted(column.name)}" for column in columns)
                # Without OFFSET, the planner would see that no row passes a reader's filter, and skip the function.
                query = f"SELECT {nulls} WHERE {gate(name, str(view == STATUS))} OFFSET 0"
                await self._texts(f"CREATE OR REPLACE VIEW {quoted(name)}.{quoted(view)} AS {query}")

    async def _locked_names(self) -> list[str]:
        """Another version can take a name during the wait for its lock."""
        names = await self.names()
        for name in names:
            await self._lock(f"name {name}")
        return await self.names() if names else []

    async def _lock(self, subject: str) -> None:
        await self._texts("SELECT pg_advisory_xact_lock(hashtext($1))", f"leat publication {subject}")

    async def _claim(self, publication: Publication) -> None:
        """Makes the schema with this name a publication of the source."""
        name, view_id = publication
        await self._lock(f"name {name}")
        for content in await self._texts(sql.OTHER_CONTENT, name, view_id):
            raise refusal(name, f"it has {content}", "Choose another name, or move that out of the schema")
        signature = f"{quoted(name)}.leat_require_tables(are_built boolean)"
        await self._texts(f"""
            CREATE SCHEMA IF NOT EXISTS {quoted(name)};
            CREATE OR REPLACE FUNCTION {signature} RETURNS boolean LANGUAGE plpgsql STABLE PARALLEL SAFE AS $$
            BEGIN
                -- Leat view {view_id} in schema {self._source}
                IF are_built THEN RETURN true; END IF;
                RAISE object_not_in_prerequisite_state USING
                    MESSAGE = 'The published tables are being built again, or were dropped',
                    HINT = 'Try again later. If the error lasts, publish the view again.';
            END $$;
            GRANT EXECUTE ON FUNCTION {signature} TO PUBLIC
        """)

    async def _attach(self, name: str) -> None:
        views = await self._relations(sql.SQL_VIEWS, name)
        tables = await self._relations(sql.TABLES, self._source)
        for view in sorted(views.keys() - tables.keys() - {STATUS}):
            await self._drop_view(name, view, f"the table {view} is gone")
        for table, columns in tables.items():
            await self._attach_table(name, table, columns, views.get(table))
        create = "CREATE OR REPLACE" if STATUS in views else "CREATE"
        await self._texts(f"{create} VIEW {quoted(name)}.{STATUS} AS {SELECT_STATUS} WHERE {gate(name, 'true')}")

    async def _attach_table(self, name: str, table: str, columns: list[Column], former: list[Column] | None) -> None:
        """PostgreSQL replaces an SQL view only if all its columns keep their order and type."""
        view = f"{quoted(name)}.{quoted(table)}"

        async def define(create: str, shown: list[Column]) -> None:
            listed = ", ".join(f"{quoted(column.name)}::{column.type} AS {quoted(column.name)}" for column in shown)
            # The subquery keeps PostgreSQL from passing writes on to the table.
            rows = f"(TABLE {quoted(self._source)}.{quoted(table)}) AS leat_rows"
            await self._texts(f"{create} VIEW {view} AS SELECT {listed} FROM {rows} WHERE {gate(name, IS_BUILT)}")

        if former is None:
            await define("CREATE", columns)
        elif lost := next((column for column in former if column not in columns), None):
            grants = await self._grants(view)
            await self._drop_view(name, table, f"the column {table}.{lost.name} is gone or has another type")
            await define("CREATE", columns)
            kept = [None, *(column.name for column in columns)]
            await self._replace_grants(view, [grant for grant in grants if grant.column in kept])
        else:
            await define("CREATE OR REPLACE", [*former, *(column for column in columns if column not in former)])

    async def _drop_view(self, name: str, table: str, reason: str) -> None:
        view = f"{quoted(name)}.{quoted(table)}"
        if users := await self._texts(USERS_OF_VIEW, view):
            remedy = "Drop those objects, publish the view, and create them again"
            raise refusal(name, f"{reason}, and these depend on its SQL view: {', '.join(users)}", remedy)
        await self._texts(f"DROP VIEW {view}")

    async def _replace_grants(self, view: str, grants: list[Grant]) -> None:
        # Default privileges could give back what was revoked.
        for grant in await self._grants(view):
            await self._texts(f"REVOKE ALL ON {view} FROM {grant.grantee}")
        for column, privilege, grantee, option in grants:
            target = "" if column is None else f"({quoted(column)})"
            await self._texts(f"GRANT {privilege} {target} ON {view} TO {grantee} {option}")

    async def _grants(self, view: str) -> list[Grant]:
        return [Grant(**json.loads(text)) for text in await self._texts(sql.GRANTS, view)]

    async def _relations(self, query: str, schema: str) -> dict[str, list[Column]]:
        relations = map(json.loads, await self._texts(query, schema))
        return {name: [Column(**column) for column in columns] for name, columns in relations}


def check_published_name(name: str) -> None:
    if not isinstance(name, str):
        raise TypeError(f"The name of a published schema must be a string, but is {name!r}")
    if not 1 <= len(name.encode()) <= NAME_BYTES_MAX or "\0" in name or name.startswith(("pg_", "leat_", "retired_")):
        rule = f"must have 1 to {NAME_BYTES_MAX} bytes, and not begin with pg_, leat_ or retired_"
        raise ValueError(f"The name of a published schema {rule}, but is {name!r}")


def gate(name: str, condition: str) -> str:
    """A filter that PostgreSQL evaluates once for each query. It fails the query unless the condition holds."""
    return f"{quoted(name)}.leat_require_tables({condition})"


def refusal(name: str, reason: str, remedy: str) -> LeatError:
    fact = f"The view cannot be published in the schema {name!r}, because {reason}"
    return LeatError(f"{fact}. {remedy}", code="publish_refused")
