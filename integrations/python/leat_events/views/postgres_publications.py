"""Publishes the tables of a view under a stable name, as a schema with an SQL view for each table.

Before the tables are dropped, the SQL views are *detached*: they keep their columns, and fail each query. A publication
belongs to the name and version of its view, whatever the hash of the code. So after a catch-up, complete tables *take
over* those publications of their version that are detached, or whose tables nobody keeps current. Each step is one
transaction. See docs/design/views.md.
"""

import json
import math
from collections.abc import Sequence
from datetime import timedelta
from typing import NamedTuple

from ..common.checks import milliseconds
from . import postgres_publications_sql as sql
from .database import Publication, Takeovers, VersionKey
from .postgres_catalog import Texts, quoted
from .postgres_locks import LockAttempts
from .postgres_sql_views import Occasion, SqlViews, Step, refusal

NAME_BYTES_MAX = 63
# A daily job may be two hours late.
DEFAULT_MAX_AGE_MS = str(26 * 3_600_000)
# Only published tables have this one beside them. It gets its row when SQL views point to them.
CREATE_CAUGHT_UP = """
CREATE TABLE leat_caught_up (at TIMESTAMPTZ NOT NULL); ALTER TABLE leat_caught_up REPLICA IDENTITY FULL
"""


class Candidate(NamedTuple):
    """A publication of the same version that does not read these tables."""

    publication: Publication
    source: str
    is_due: bool
    """Whether these tables should take it over."""


class PostgresPublications:
    """The publications of one schema. The search path of the transaction must be that schema."""

    def __init__(self, texts: Texts, source: str, attempts: LockAttempts) -> None:
        self._texts = texts
        self._source = source
        self._attempts = attempts

    async def lock(self, name: str) -> None:
        await self._attempts.begin(self._texts, [name, self._source])
        await self._lock(f"source {self._source}")
        await self._lock(f"name {name}")

    async def names(self) -> list[str]:
        return await self._texts(sql.NAMES, self._source)

    async def check_role(self, name: str) -> None:
        for owner in await self._texts(sql.OTHER_OWNER, self._source):
            reason = f"its tables belong to the role {owner}, which could no longer rebuild them"
            raise refusal(name, reason, "Give the pool that role")

    async def publish(self, publication: Publication, key: VersionKey) -> None:
        name = publication.name
        await self.check_role(name)
        for content in await self._texts(sql.OTHER_CONTENT, name, key.view_id):
            raise refusal(name, f"it has {content}", "Choose another name, or move that out of the schema")
        await self._attach(publication, key, "call")

    async def note_catch_up(self, key: VersionKey) -> Takeovers:
        if await self._has_caught_up(self._source):
            await self._note_time()
        candidates = await self._candidates(key)
        return Takeovers([each.publication.name for each in candidates if each.is_due], bool(candidates))

    async def take_over(self, name: str, key: VersionKey) -> None:
        # Another process can have changed the publication during the wait for its lock.
        for publication, source, is_due in await self._candidates(key):
            if publication.name != name or not is_due:
                continue
            if source != self._source:
                await self.check_role(name)
            await self._attach(publication, key, "rebuild" if source == self._source else "takeover")

    async def prepare(self) -> None:
        """Gives the new tables of a published view `leat_caught_up`, so that it has the same owner."""
        if await self.names():
            await self._texts(CREATE_CAUGHT_UP)

    async def detach(self) -> None:
        """Readers lock an SQL view before its tables, so this must come before the locks of a drop."""
        await self._lock(f"source {self._source}")
        former = await self.names()
        if not former:
            return
        await self._attempts.begin(self._texts, [*former, self._source])
        for name in former:
            await self._lock(f"name {name}")
        # Other tables can have taken a name during the wait for its lock.
        steps = [step for name in await self.names() for step in await self._views_in(name).detaching()]
        await self._lock_views(steps)
        for step in steps:
            await step.run()

    async def _attach(self, publication: Publication, key: VersionKey, occasion: Occasion) -> None:
        name, max_age_ms = publication
        views = self._views_in(name)
        steps = await views.attaching(occasion)
        # Until the SQL views are locked, others can create objects that depend on them.
        if await self._lock_views(steps):
            steps = await views.attaching(occasion)
        if not await self._has_caught_up(self._source):
            await self._texts(CREATE_CAUGHT_UP)
        values = name, key.view_id, self._source, key.version_id, max_age_ms
        for statement in await self._texts(sql.DEFINING_GATE, *values):
            await self._texts(statement)
        for step in steps:
            await step.run()
        if not await self._note_time():
            await self._texts("INSERT INTO leat_caught_up VALUES (now())")

    async def _candidates(self, key: VersionKey) -> list[Candidate]:
        candidates = []
        for text in await self._texts(sql.CANDIDATES, self._source, *key):
            name, source, max_age_ms, is_detached = json.loads(text)
            is_due = is_detached or not await self._is_kept_current(source)
            candidates.append(Candidate(Publication(name, max_age_ms or DEFAULT_MAX_AGE_MS), source, is_due))
        return candidates

    async def _is_kept_current(self, schema: str) -> bool:
        recent = f"SELECT 1 FROM {quoted(schema)}.leat_caught_up WHERE at > now() - interval '1 minute'"
        return await self._has_caught_up(schema) and bool(await self._texts(recent))

    async def _has_caught_up(self, schema: str) -> bool:
        return bool(await self._texts(sql.HAS_CAUGHT_UP, schema))

    async def _note_time(self) -> bool:
        """Returns `False` if no SQL view has pointed to these tables yet."""
        return bool(await self._texts("UPDATE leat_caught_up SET at = greatest(at, now()) RETURNING 1"))

    async def _lock_views(self, steps: Sequence[Step]) -> bool:
        """Returns whether the steps need a lock."""
        views = [step.locks for step in steps if step.locks]
        if views:
            await self._attempts.lock_views(self._texts, views)
        return bool(views)

    async def _lock(self, subject: str) -> None:
        await self._texts("SELECT pg_advisory_xact_lock(hashtext($1))", f"leat publication {subject}")

    def _views_in(self, name: str) -> SqlViews:
        return SqlViews(self._texts, name, self._source)


def is_published_sql(view_id: str) -> str:
    """It is part of the query for the checkpoint, so that a view without publications needs no further round trip."""
    return f"""to_regclass('leat_caught_up') IS NOT NULL
        OR EXISTS (SELECT FROM pg_proc WHERE proname = 'leat_require_tables' AND strpos(prosrc, '{view_id}') > 0)"""


def checked_publication(name: str, max_age: timedelta | float | None) -> Publication:
    if not isinstance(name, str):
        raise TypeError(f"The name of a published schema must be a string, but is {name!r}")
    if not 1 <= len(name.encode()) <= NAME_BYTES_MAX or "\0" in name or name.startswith(("pg_", "leat_", "retired_")):
        rule = f"must have 1 to {NAME_BYTES_MAX} bytes, and not begin with pg_, leat_ or retired_"
        raise ValueError(f"The name of a published schema {rule}, but is {name!r}")
    if max_age is None:
        return Publication(name, DEFAULT_MAX_AGE_MS)
    if max_age == math.inf:
        return Publication(name, "Infinity")
    if max_age_ms := milliseconds(max_age, "max_age"):
        return Publication(name, str(max_age_ms))
    raise ValueError(f"max_age must be at least a millisecond, but is {max_age!r}")
