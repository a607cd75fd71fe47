"""Drops the schema of a view without harming other people's objects.

`DROP SCHEMA … CASCADE` would also drop an analyst's SQL view on the tables, and without `CASCADE` that SQL view would
block every rebuild. So a schema on which others depend is *retired* instead: its tables are emptied, and it gets
another name. Both happen in the caller's transaction. See docs/design/views.md.
"""

import json
import os
from collections.abc import Collection

from . import postgres_dependents_sql as sql
from .postgres_catalog import Texts, quoted

# No release looks for tables under this prefix, so none drops a retired schema with `CASCADE`.
RETIRED = "retired_"
# A retired schema has this much of its former name, which leaves room for a random end.
KEPT_CHARACTERS = 52


class Dependents:
    def __init__(self, texts: Texts, schema: str) -> None:
        self._texts = texts
        self._schema = schema

    async def list_own(self) -> None:
        """Notes which objects the view has created."""
        await self._run_result_of(sql.LISTING)

    async def extend_list(self) -> None:
        """Notes the tables that `apply` has created."""
        await self._run_result_of(sql.EXTENDING_LIST)

    async def drop_or_retire(self) -> str | None:
        """Drops the schema, or retires it and returns a warning."""
        foreign = await self._drop_or_empty()
        if not foreign:
            return None
        has_rows = await self._ask(sql.FILLED_TABLES)
        retired = retired_name(self._schema[:KEPT_CHARACTERS]) + os.urandom(4).hex()
        await self._texts(f"ALTER SCHEMA {quoted(self._schema)} RENAME TO {quoted(retired)}")
        fact = f"The schema {self._schema} of a view was not dropped, because of: {', '.join(foreign)}"
        rows = "a foreign key keeps its rows, also erased ones" if has_rows else "the view's tables stay empty"
        remedy = "Let those objects read a schema from publish_view instead, and then drop this one"
        return f"{fact}. It is now called {retired}, and {rows}. {remedy}"

    async def clear_retired(self) -> None:
        """Drops a retired schema that nobody needs any more. It fails if its tables keep their rows."""
        is_needed = await self._ask(sql.FOREIGN_OBJECTS)
        has_rows = await self._ask(sql.FILLED_TABLES)
        foreign = [] if is_needed and not has_rows else await self._drop_or_empty()
        if await self._ask(sql.FILLED_TABLES):
            fact = f"The former tables in the schema {self._schema} cannot be emptied"
            raise RuntimeError(f"{fact} until you drop the foreign key among these: {', '.join(foreign)}")

    async def unlisted_copies(self, listed: Collection[str]) -> list[str]:
        """The materialized views of others that can have erased data, apart from the listed ones."""
        copies = map(json.loads, await self._ask(sql.COPIES))
        return [name for name, unquoted in copies if name not in listed and unquoted not in listed]

    async def set_replica_identity(self) -> None:
        """Lets the client write to its own tables although logical replication covers them."""
        await self._run_result_of(sql.SETTING_REPLICA_IDENTITY)

    async def _drop_or_empty(self) -> list[str]:
        """Returns the objects because of which the schema was only emptied."""
        # With these locks, nobody can create an object on the tables between the check and the drop.
        await self._run_result_of(sql.LOCKING)
        foreign = await self._ask(sql.FOREIGN_OBJECTS)
        if not foreign:
            await self._texts(f"DROP SCHEMA IF EXISTS {quoted(self._schema)} CASCADE")
            return []
        if "leat_view" in await self._ask(sql.FILLED_TABLES):
            await self._run_result_of(sql.NOTING_OWNER)
        await self._run_result_of(sql.EMPTYING)
        return foreign

    async def _run_result_of(self, query: str) -> None:
        for statement in await self._ask(query):
            await self._texts(statement)

    async def _ask(self, query: str) -> list[str]:
        return await self._texts(query, self._schema)


async def retired_schemas(texts: Texts, prefix: str, owner: str) -> list[str]:
    """The retired schemas of the view with this owner, whose former names began with the prefix."""
    return await texts(sql.RETIRED_SCHEMAS, retired_name(prefix), owner)


def retired_name(name: str) -> str:
    return RETIRED + name.removeprefix("leat_")
