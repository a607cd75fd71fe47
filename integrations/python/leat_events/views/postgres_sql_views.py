"""Makes the SQL views of one published schema fit the tables of a view.

Grants and other people's objects belong to the SQL views, so those are replaced in place whenever that is possible.
PostgreSQL lets such a replacement add columns, but remove none. So if objects depend on the SQL view, a column that is
gone stays as a *placeholder*: it is null, has another name, and remembers the former one in its comment.
"""

import json
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from functools import partial
from itertools import count
from typing import Literal, NamedTuple

from ..errors import LeatError
from . import postgres_publications_sql as sql
from .postgres_catalog import Texts, quoted
from .postgres_dependents_sql import USERS_OF_COLUMN, USERS_OF_VIEW

STATUS = "leat_status"
# The comment on the SQL view of a table that is gone.
GONE = "The published version lacks this table."
# A reader's snapshot can be older than the build. The tables of an empty stream never get `is_built`.
IS_BUILT = "EXISTS (SELECT FROM leat_view WHERE is_built = 1) OR EXISTS (SELECT FROM leat_caught_up)"
SELECT_STATUS = """
SELECT (SELECT nullif((cursor_json::json ->> 1)::bigint, 0) - 1 FROM leat_view) AS position,
    (SELECT at FROM leat_caught_up) AS caught_up_at
"""

# Why the SQL views are pointed at tables. A takeover changes no table or column, and only a call ends text types.
Occasion = Literal["call", "rebuild", "takeover"]


class Column(NamedTuple):
    name: str
    type: str
    """It includes the collation."""
    text_type: str | None
    """The type that 0.3.0 has published."""
    former_name: str | None
    """Only a placeholder has it."""

    @property
    def key(self) -> tuple[str, str]:
        """It stays the same when the column becomes a placeholder."""
        return self.former_name or self.name, self.type

    def output(self, value: str) -> str:
        return f"{value}::{self.type} AS {quoted(self.name)}"


class SqlView(NamedTuple):
    columns: list[Column]
    reads: str | None
    """The schema of its table, or `None` if it is detached."""
    is_gone: bool

    @property
    def shown_keys(self) -> set[tuple[str, str]]:
        return keys_of([column for column in self.columns if not column.former_name])


class Grant(NamedTuple):
    column: str | None
    privilege: str
    grantee: str
    option: str

    @property
    def right(self) -> str:
        return self.privilege if self.column is None else f"{self.privilege} ({quoted(self.column)})"


class Step(NamedTuple):
    locks: str | None
    """The existing SQL view that `run` changes."""
    run: Callable[[], Awaitable[object]]


class SqlViews:
    def __init__(self, texts: Texts, name: str, source: str) -> None:
        self._texts = texts
        self._name = name
        self._source = source

    async def attaching(self, occasion: Occasion) -> list[Step]:
        """The steps that point the SQL views at the source. It changes nothing, and raises if the tables do not fit."""
        views = await self._views()
        tables = await self._tables({} if occasion == "call" else views)
        status = views.pop(STATUS, None)
        # Whoever drops the source with CASCADE leaves no SQL views to compare.
        if occasion == "takeover" and status:
            self._check_same(views, tables)
        gone = [table for table, view in views.items() if table not in tables and not view.is_gone]
        steps = [await self._removing(table, views[table]) for table in gone]
        for table, columns in tables.items():
            view = views.get(table)
            if view is None:
                steps.append(Step(None, partial(self._define, "CREATE", table, columns)))
            elif view.reads != self._source or view.shown_keys != keys_of(columns):
                steps.append(await self._replacing(table, view, columns))
        if status and status.reads == self._source:
            return steps
        create = "CREATE OR REPLACE" if status else "CREATE"
        statement = f"{create} VIEW {self._path(STATUS)} AS {SELECT_STATUS} WHERE {self._gate('NULL')}"
        return [*steps, Step(self._path(STATUS) if status else None, partial(self._texts, statement))]

    async def detaching(self) -> list[Step]:
        """The steps after which no SQL view names a table."""
        attached = {table: view for table, view in (await self._views()).items() if view.reads is not None}
        return [Step(self._path(table), partial(self._detach, table, view)) for table, view in attached.items()]

    def _check_same(self, views: Mapping[str, SqlView], tables: Mapping[str, list[Column]]) -> None:
        published = {table: view.shown_keys for table, view in views.items() if not view.is_gone}
        own = {table: keys_of(columns) for table, columns in tables.items()}
        for table in sorted(published.keys() | own.keys()):
            if published.get(table) != own.get(table):
                raise refusal(self._name, f"the table {table} differs from what is published", "Call publish_view")

    async def _removing(self, table: str, view: SqlView) -> Step:
        """The SQL view stays, or default privileges would undo its revocations when the table returns."""
        path = self._path(table)
        self._refuse_users(f"the table {table} is gone", await self._texts(USERS_OF_VIEW, path))

        async def run() -> None:
            await self._detach(table, view)
            await self._texts(f"COMMENT ON VIEW {path} IS {literal(GONE)}")

        return Step(path, run)

    async def _replacing(self, table: str, view: SqlView, columns: list[Column]) -> Step:
        path = self._path(table)
        if keys_of(view.columns) - keys_of(columns) and not await self._texts(USERS_OF_VIEW, path):
            return Step(path, partial(self._create_again, table, columns))
        for name, _ in sorted(view.shown_keys - keys_of(columns)):
            users = await self._texts(USERS_OF_COLUMN, path, name)
            self._refuse_users(f"the column {table}.{name} is gone or has another type", users)
        return Step(path, partial(self._replace_in_place, table, view, columns))

    async def _create_again(self, table: str, columns: list[Column]) -> None:
        grants = await self._grants(table)
        await self._texts(f"DROP VIEW {self._path(table)}")
        await self._define("CREATE", table, columns)
        await self._restore_grants(table, grants, [None, *(column.name for column in columns)])

    async def _replace_in_place(self, table: str, view: SqlView, columns: list[Column]) -> None:
        shown = {column.key: column for column in view.columns}
        lost = sorted(view.shown_keys - keys_of(columns))
        retyped = {name for name, _ in lost} & {column.name for column in columns}
        grants = await self._grants(table) if retyped else []
        for key in lost:
            name = placeholder_name([*shown.values(), *columns])
            shown[key] = await self._rename(table, shown[key], name, shown[key].name)
        for column in columns:
            if shown.setdefault(column.key, column).former_name:
                shown[column.key] = await self._rename(table, shown[column.key], column.name, None)
        await self._define("CREATE OR REPLACE", table, list(shown.values()))
        if retyped:
            await self._restore_grants(table, grants, retyped)
        if view.is_gone:
            await self._texts(f"COMMENT ON VIEW {self._path(table)} IS NULL")

    async def _rename(self, table: str, column: Column, name: str, former_name: str | None) -> Column:
        path = self._path(table)
        comment = "NULL" if former_name is None else literal(f"Formerly {former_name}")
        await self._texts(f"ALTER VIEW {path} RENAME COLUMN {quoted(column.name)} TO {quoted(name)}")
        await self._texts(f"COMMENT ON COLUMN {path}.{quoted(name)} IS {comment}")
        return column._replace(name=name, former_name=former_name)

    async def _define(self, create: str, table: str, columns: list[Column]) -> None:
        listed = ", ".join(column.output("NULL" if column.former_name else quoted(column.name)) for column in columns)
        # The subquery keeps PostgreSQL from passing writes on to the table.
        rows = f"(TABLE {quoted(self._source)}.{quoted(table)}) AS leat_rows"
        query = f"SELECT {listed} FROM {rows} WHERE {self._gate(IS_BUILT)}"
        await self._texts(f"{create} VIEW {self._path(table)} AS {query}")

    async def _detach(self, table: str, view: SqlView) -> None:
        nulls = ", ".join(column.output("NULL") for column in view.columns)
        # Without OFFSET, the planner would see that no row passes a reader's filter, and skip the function.
        query = f"SELECT {nulls} WHERE {self._gate('NULL' if table == STATUS else 'false')} OFFSET 0"
        await self._texts(f"CREATE OR REPLACE VIEW {self._path(table)} AS {query}")

    async def _restore_grants(self, table: str, former: list[Grant], columns: Collection[str | None]) -> None:
        """Gives these columns exactly their former grants. `None` stands for the whole SQL view."""
        path = self._path(table)
        # Default privileges, or a placeholder, could give back what was revoked.
        for grant in await self._grants(table):
            if grant.column in columns:
                await self._texts(f"REVOKE {grant.right} ON {path} FROM {grant.grantee} CASCADE")
        for grant in former:
            if grant.column in columns:
                await self._texts(f"GRANT {grant.right} ON {path} TO {grant.grantee} {grant.option}")

    def _refuse_users(self, reason: str, users: list[str]) -> None:
        if users:
            remedy = "Drop those objects, publish the view, and create them again"
            raise refusal(self._name, f"{reason}, and these depend on it: {', '.join(users)}", remedy)

    async def _grants(self, table: str) -> list[Grant]:
        return [Grant(**json.loads(text)) for text in await self._texts(sql.GRANTS, self._path(table))]

    async def _views(self) -> dict[str, SqlView]:
        views = {}
        for name, columns, reads, is_gone in map(json.loads, await self._texts(sql.SQL_VIEWS, self._name, GONE)):
            views[name] = SqlView(list(map(Column._make, columns)), reads, is_gone)
        return views

    async def _tables(self, views: Mapping[str, SqlView]) -> dict[str, list[Column]]:
        """A column that one of `views` has as text stays text, because objects can depend on that type."""
        tables = {}
        for table, columns, has_row_security in map(json.loads, await self._texts(sql.TABLES, self._source)):
            if has_row_security:
                reason = f"the table {table} has row security, which its SQL view would bypass"
                remedy = "Remove that, and let your own SQL views on the published ones filter rows"
                raise refusal(self._name, reason, remedy)
            published = views[table].shown_keys if table in views else set()
            tables[table] = [keeping_text(Column(*column), published) for column in columns]
        return tables

    def _gate(self, are_built: str) -> str:
        """A filter that PostgreSQL evaluates once for each query. It fails the query for unbuilt or old tables."""
        return f"{quoted(self._name)}.leat_require_tables({are_built})"

    def _path(self, table: str) -> str:
        return f"{quoted(self._name)}.{quoted(table)}"


def refusal(name: str, reason: str, remedy: str) -> LeatError:
    fact = f"The view cannot be published in the schema {name!r}, because {reason}"
    return LeatError(f"{fact}. {remedy}", code="publish_refused")


def keys_of(columns: Sequence[Column]) -> set[tuple[str, str]]:
    return {column.key for column in columns}


def keeping_text(column: Column, published: Collection[tuple[str, str]]) -> Column:
    as_text = column._replace(type=column.text_type or column.type)
    return as_text if as_text.key in published else column


def placeholder_name(columns: Sequence[Column]) -> str:
    taken = {column.name for column in columns}
    return next(name for number in count(1) if (name := f"leat_gone_{number}") not in taken)


def literal(text: str) -> str:
    return "E'" + text.replace("\\", "\\\\").replace("'", "''") + "'"
