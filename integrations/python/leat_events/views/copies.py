"""Keeps a copy of temporary tables as a saved state."""

import time
from base64 import b64decode, b64encode

from ..common.types import START
from ..events.routes import Routes
from ..http.api import Json, compact
from ..models.states import SAVE_AFTER_EVENTS, SAVE_AFTER_SECONDS, STATE_BYTES_MAX
from .binding import BoundView
from .database import Copier
from .tables import SELECT_STATUS, Checkpoint, new_checkpoint, now, status_of

# Before compression.
COPY_BYTES_MAX = 32 << 20
# Writing this much of a copy costs about as much as reading one event.
BYTES_PER_EVENT = 4_096
# Every gateway returns a state of this size.
SMALL_STATE_BYTES = 300 << 10

ADOPT = """
UPDATE leat_view SET cursor_json = ?, used_at = ?, is_built = 0 WHERE json_extract(cursor_json, '$[1]') = ? AND code = ?
"""


class Copies:
    def __init__(self, routes: Routes, view: BoundView, name: str, copier: Copier) -> None:
        self._routes = routes
        self._view = view
        self._name = name
        self._copier = copier
        self.unsaved_events = 0
        self.has_gone_events = False
        self._saved_edition: str | None = None
        self._saved_at = time.monotonic()
        self._is_distrusted = False
        self._is_too_large = False
        self.awaits_replacement = False
        """Whether a distrusted copy may have outlived an erasure, for which Leat has refused its replacement."""

    @property
    def state_name(self) -> str | None:
        """The saved state with which empty tables may begin."""
        return None if self._is_distrusted else self._name

    def distrust(self) -> None:
        """The next build begins with the first event, and replaces the copy."""
        self._is_distrusted = True
        self._is_too_large = False

    async def load(self, page: Json) -> Checkpoint | None:
        """Replaces the tables with the state of a page, unless that is of no use."""
        end = page["state"]["position"] + 1
        checkpoint = new_checkpoint().at(end, page)
        try:
            copy = b64decode(page["state"]["data"])
            await self._copier.install(self._name, copy, ADOPT, compact(checkpoint), now(), end, self._view.code)
        except Exception as error:  # noqa: BLE001 (any writer can have saved anything)
            self._warn(f"cannot be opened ({error})")
            self.distrust()
            return None
        self._note_saved(checkpoint)
        return checkpoint

    def is_progress_due(self) -> bool:
        """Whether a build that has not ended should try to save a copy."""
        can_save = not self._is_too_large and not self.has_gone_events
        return can_save and time.monotonic() - self._saved_at > SAVE_AFTER_SECONDS

    async def save_if_due(self, checkpoint: Checkpoint) -> None:
        self.awaits_replacement = False
        if checkpoint.end == 0 or self._is_too_large:
            return
        size = self._copier.size(self._name)
        has_other_edition = self._saved_edition not in (None, checkpoint.edition)
        # The first copy spares a whole build.
        events_min = SAVE_AFTER_EVENTS + (size // BYTES_PER_EVENT if self._saved_edition else 0)
        if self.has_gone_events:
            self._warn("cannot be saved, because events have expired or were trimmed")
        elif size > COPY_BYTES_MAX:
            self._give_up("is too large for a saved state")
        elif self._is_distrusted or has_other_edition or self.unsaved_events >= events_min:
            try:
                await self._save()
            except Exception as error:  # noqa: BLE001 (a read does not need the copy)
                self._note_saved(checkpoint)
                self._warn(f"was not saved ({error})")

    async def _save(self) -> None:
        # Base64 turns three bytes into four.
        exported = await self._copier.export(self._name, SELECT_STATUS, STATE_BYTES_MAX // 4 * 3)
        if exported is None:
            self._give_up("is too large for a saved state")
            return
        copy, row = exported
        # The tables may have changed since the caller has seen them.
        status = status_of(row)
        checkpoint = status.checkpoint
        if status.dirty_since is not None or checkpoint.end == 0:
            return
        data = b64encode(copy).decode()
        question = {"name": self._name, "query": self._view.query}
        answer = {"position": checkpoint.end - 1, "edition": checkpoint.edition, "data": data}
        refusal = await self._routes.save_state(question | answer)
        if refusal and getattr(refusal, "code", None) != "other_edition":
            raise refusal
        if refusal and self._is_distrusted:
            self._saved_at = time.monotonic()
            self.awaits_replacement = True
            return
        self._note_saved(checkpoint)
        if not refusal and len(data) > SMALL_STATE_BYTES:
            page = await self._routes.page(self._view.query, START, state=self._name, limit=1)
            if "state" not in page and page.get("edition") == checkpoint.edition:
                self._warn("does not come back, probably because it is too large for the gateway")

    def _note_saved(self, checkpoint: Checkpoint) -> None:
        self.unsaved_events = 0
        self._saved_edition = checkpoint.edition
        self._saved_at = time.monotonic()
        self._is_distrusted = False

    def _give_up(self, fact: str) -> None:
        self._is_too_large = True
        self._warn(fact)

    def _warn(self, fact: str) -> None:
        message = f"The copy of the view {self._view.name!r} {fact}, so a new process may have to read all its events"
        remedy = "To keep the tables, give the view a folder, or use leat_events.postgres"
        self._routes.warn_once(f"copy of {self._view.name}", f"{message}. {remedy}")
