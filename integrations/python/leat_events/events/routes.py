"""The requests for one stream of events, and the checks of their responses.

A decision on an incomplete history would be silently wrong. But between two requests, events can expire, and a restore
can give their positions to other events. So a cursor carries the stream's *history* id beside its position, and
`kept_page` fails unless the page continues that cursor. `accepted` fails at erased and lost events, unless the user has
chosen otherwise.

A write whose response is lost may have taken effect. An append is retried with the same bytes and event id, so Leat
stores it at most once. If no attempt settles the outcome, the caller gets an `UnknownOutcomeError`. An erasure that may
have begun fails with `erasure_incomplete`.

Leat refuses a duplicate whose data was erased, because it cannot compare that. After an attempt that may have been
stored, an id that the client has made proves that those events are its own, and the append succeeds. The user's own id
can be from a much earlier append, so the outcome stays unknown.
"""

import json
import logging
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from copy import copy
from dataclasses import replace
from typing import Any, NamedTuple, cast
from urllib.parse import quote

from ..common.runtime import finish
from ..common.types import (
    START,
    Appended,
    AppendedBatch,
    Cursor,
    D,
    Erasure,
    Event,
    Link,
    Query,
    StoredEvent,
    TypedQuery,
)
from ..errors import LeatError, PendingAppend, UnknownOutcomeError, is_id_of_erased, is_indefinite
from ..http.api import (
    REQUEST_BYTES_MAX,
    Api,
    Append,
    Json,
    Request,
    Transmit,
    compact,
    fits_url,
    read_request,
    route_of,
)
from ..http.connections import root_of
from .command_tag import COMMAND_PREFIX
from .declared_type import StoredName
from .event_json import check_keys, decode_event, encode_event
from .queries import BoundQuery
from .stored_form import UNDECLARED, Declarations, renaming_hint

log = logging.getLogger("leat_events")

FEED_NAME = "$all"
ERASED_CHOICES = ("error", "deliver", "skip")
LOST_CHOICES = ("error", "skip")
READS_PER_REQUEST_MAX = 8
# Time for which reads are sent alone, after a gateway has refused several in one request.
ALONE_SECONDS = 600
# How many requests a process may prefetch. It is low, because a new AWS account runs only ten functions at once.
DEFAULT_EXTRA_READS = 3
# Positions from here on occur only in a feed that a restore or repair has rebuilt.
REBUILT_FEED_POSITION_MIN = 2**50


class FirstRead(NamedTuple):
    """The first request of a read."""

    query: Query
    after: Cursor
    state: str | None = None


class Receipt(NamedTuple):
    """A successful append."""

    appended: Appended
    pending: PendingAppend
    timestamp: int | None = None
    """The timestamp of the events, if the last attempt has stored them and its receipt has a timestamp."""


class Routes:
    def __init__(
        self,
        api: Api,
        basin: str,
        name: str,
        *,
        erased: str,
        lost: str,
        warnings: logging.Logger | None = log,
        declarations: Declarations = UNDECLARED,
        extra_reads: int = DEFAULT_EXTRA_READS,
    ) -> None:
        self.api = api
        self.name = name
        self.erased = erased
        self.lost = lost
        self.basin = basin
        self.declarations = declarations
        self.extra_reads = extra_reads
        self.is_child = False
        """Whether these routes come from `for_stream`."""
        self._is_ordinary = False
        self._warnings = warnings
        self._warned: set[str] = set()

    @property
    def path(self) -> str:
        return f"streams/{quote(self.name, safe='')}"

    def for_stream(self, name: str) -> "Routes":
        """The routes of another stream, with the same connections, options and record of warnings."""
        routes = copy(self)
        routes.api = self.api.branch()
        routes.name = name
        routes.is_child = True
        routes._is_ordinary = False
        return routes

    def bind(self, query: Query | TypedQuery[D]) -> BoundQuery[D]:
        return BoundQuery(query, self.declarations)

    async def is_feed(self) -> bool | None:
        """Whether the stream is the feed of its basin, or `None` if Leat refuses the read.

        It asks with the filter `types`, which only a feed takes, because the settings of a feed need other rights.
        It remembers only a no. An outdated yes would let the link of an ordinary stream read all streams.
        """
        if self._is_ordinary:
            return False
        try:
            page = await self.page([], START, types="record", before=0, limit=1)
        except LeatError as error:
            # A stream with the feed's name is likely to make way for the feed.
            self._is_ordinary = error.code == "invalid" and self.name != FEED_NAME
            if error.code in ("invalid", "stream_not_found", "basin_not_found"):
                return False
            if error.status is None or error.is_temporary():
                raise
            return None
        return page["history"] is not None and not self.api.namespace

    async def counts_as_feed(self) -> bool:
        """Like `is_feed`, but the name decides if the read is refused."""
        is_feed = await self.is_feed()
        return self.name == FEED_NAME if is_feed is None else is_feed

    async def first_pages(self, reads: Sequence[FirstRead], waited: float, max_age_ms: int | None) -> list[Json | None]:
        """Begins several reads in one request. One that gets no page must be sent alone, which also shows its error."""
        pages: list[Json | None] = []
        while group := reads[len(pages) : len(pages) + READS_PER_REQUEST_MAX]:
            pages += await self._together(group, waited, max_age_ms) or [None] * len(group)
        return pages

    async def _together(self, group: Sequence[FirstRead], waited: float, max_age_ms: int | None) -> list[Json | None]:
        if len(group) == 1 or time.monotonic() < self.api.shared.reads_alone_until:
            return []
        reads = [
            {"query": query, "after": after.position, "history": after.history, "state": state}
            for query, after, state in group
        ]
        parameters = {"basin": self.basin, "max_age_ms": max_age_ms}
        path = f"{self.path}/events/query"
        request = Request("POST", path, parameters, {"reads": reads}, expects="pages")
        return await self.api.retry(lambda: self._try_together(request), waited)

    async def _try_together(self, request: Request) -> list[Json | None]:
        try:
            answer = await self.api.send(request)
        except LeatError as error:
            # After a 429, several requests would only add to the load.
            if error.status == 429:
                raise
            if refuses_several_reads(error):
                self.api.shared.reads_alone_until = time.monotonic() + ALONE_SECONDS
            return []
        return [page and page | {"bytes": answer["bytes"]} for page in answer["pages"]]

    async def page(
        self,
        query: Query,
        after: Cursor,
        *,
        waited: float = 0,
        stop: threading.Event | None = None,
        transmit: Transmit | None = None,
        is_single_attempt: bool = False,
        answer: Json | None = None,
        **options: object,
    ) -> Json:
        """Reads one page. `stop` ends a wait, the options are parameters, and the rest is that of a `Request`.

        `answer` is the page that `first_pages` has brought for this very read.
        """
        parameters = {"basin": self.basin, "after": after.position, "history": after.history, **options}
        request = read_request(f"{self.path}/events", parameters, query, waited)
        send = self.api.send if is_single_attempt else self.api.call
        try:
            page = answer or await send(replace(request, transmit=transmit) if transmit else request, stop)
        except LeatError as error:
            if error.code == "other_history" or error.answer.get("reason") == "malformed_history":
                fact = f"{self.name!r} was deleted, restored or recovered, or the cursor is from another stream"
                raise LeatError(f"{fact}. Read from the start", error.status, code="other_history") from error
            explain_denial(error, types_in(query))
            raise
        if self.name == FEED_NAME and page["history"] is None and self.api.namespace:
            raise feed_of_tenant()
        if "uncollected_changes" in warning_codes(page):
            self.warn_once("uncollected changes", f"Leat warns about {self.name!r} of {self.basin}: {page['warning']}")
        # Leat itself accepts a position beyond the end if the read has only a limit.
        if options.get("before") is None and count_up_to(after.position) > count_up_to(page["head"]):
            raise LeatError(f"Position {after.position} is beyond the end of {self.name!r}", code="beyond_end")
        return page

    async def kept_page(self, query: Query, after: Cursor, **options: Any) -> Json:
        """Reads one page forwards, and fails if events before it are gone."""
        page = await self.page(query, after, **options)
        self.check_kept(page, after)
        return page

    def check_kept(self, page: Json, after: Cursor) -> None:
        """Fails if the page does not continue the cursor.

        Leat itself accepts a read from the start although the first events are gone.
        """
        oldest = page["oldest"]
        if oldest > count_up_to(after.position):
            remedy = f"To go on anyway, pass after={Cursor(oldest - 1, page['history'])}"
            raise self.events_gone(oldest, remedy, page)

    def events_gone(self, oldest: int, last_resort: str, page: Json | None = None) -> LeatError:
        """Builds the error for missing events before `oldest`.

        `last_resort` says how to go on without them, and `page` is the one that has shown the gap.
        """
        if page and "incomplete_feed" in warning_codes(page):
            fact = f"Leat warns about {self.name!r}: {page['warning']}"
        elif oldest < REBUILT_FEED_POSITION_MIN:
            fact = f"The first {oldest} events of {self.name!r} have expired or were trimmed"
            fact += f". {recovery_advice(self.name)}"
        else:
            fact = (
                f"{self.name!r} was built by a restore or repair. It lacks the positions before {oldest}, and may lack "
                'events. Former positions apply in the stream $former-feed-<id>, and "leat repair BASIN --accept-feed" '
                "accepts the feed as it is"
            )
        message = f"{fact}. {last_resort}, which leaves out the missing events"
        return LeatError(message, answer={"oldest": oldest}, code="events_gone")

    def event_lost(self, found: Json) -> LeatError:
        return self._without_content(found, "lost", 'To go on without lost events, pass lost="skip"')

    def no_index(self, fact: str) -> LeatError:
        means = "set_up" if self.name == FEED_NAME else "PUT /v1/streams/{stream}/index"
        return LeatError(f"{fact}. Start one with {means}", code="no_index")

    def other_edition(self) -> LeatError:
        fact = f"Events of {self.name!r} have been erased or have expired during each attempt to read them"
        return LeatError(f"{fact}. Repeat the call when that has ended, or raise the timeout", code="other_edition")

    def warn(self, message: str) -> None:
        if self._warnings:
            self._warnings.warning("%s", message)

    def warn_once(self, kind: str, message: str) -> None:
        if kind not in self._warned:
            self._warned.add(kind)
            self.warn(message)

    def accepted(
        self, events: Iterable[Json], *, erased: str | None = None, lost: str | None = None
    ) -> Iterator[StoredEvent]:
        """Raises an error at an event without its content, unless the user wants it delivered or skipped."""
        erased = erased or self.erased
        lost = lost or self.lost
        for found in events:
            if found.get("lost"):
                if lost == "error":
                    raise self.event_lost(found)
            elif not found.get("erased") or erased == "deliver":
                yield decode_event(found)
            elif erased == "error":
                remedy = (
                    'To get its type and tags, pass erased="deliver", and test event.erased. '
                    'To go on without it, pass erased="skip"'
                )
                raise self._without_content(found, "erased", f"Your state may depend on it. {remedy}")

    async def append(self, events: Sequence[Event], condition: Json | None, *, has_own_id: bool) -> Appended:
        """Appends events at most once. The first must have an id, and `has_own_id` says whether the user chose it."""
        return (await self.append_with_receipt(events, condition, has_own_id=has_own_id)).appended

    async def append_with_receipt(
        self,
        events: Sequence[Event],
        condition: Json | None,
        *,
        has_own_id: bool,
        only_searches: bool = False,
        waited: float = 0,
    ) -> Receipt:
        body = append_body(events, {"condition": condition})
        pending = PendingAppend(self.basin, self.name, body, has_own_id, only_searches=only_searches)
        try:
            return await self._send(pending, may_be_stored=False, waited=waited)
        except LeatError as error:
            has_declared = any(isinstance(event.type, StoredName) for event in events)
            if error.code == "id_in_use" and has_declared and not is_id_of_erased(error):
                raise self._id_in_use(error, events) from None
            items = condition["fail_if_events_match"] if condition else []
            explain_denial(error, [*(event.type for event in events), *types_in(items)])
            raise

    async def append_skipping_stored(self, events: Sequence[Event]) -> AppendedBatch:
        """Appends the events whose ids are new."""
        body = append_body(events, {"skip_stored": True})
        pending = PendingAppend(self.basin, self.name, body, has_own_id=True, skips_stored=True)
        try:
            return cast("AppendedBatch", (await self._send(pending, may_be_stored=False)).appended)
        except LeatError as error:
            is_declared = error.index is not None and isinstance(events[error.index].type, StoredName)
            if is_declared and error.position is not None:
                advice = "If another deployment has stored this event with another version, name or tag, leave it out"
                raise LeatError(f"{error}. {advice}", error.status, error.answer) from None
            explain_denial(error, [event.type for event in events])
            raise

    def _id_in_use(self, error: LeatError, events: Sequence[Event]) -> LeatError:
        """Rewords `id_in_use` for declared events.

        The call can be a retry from a deployment with other declarations. Leat's advice to choose another id would then
        store the events twice.
        """
        place = f"position {error.position} of {self.name!r}"
        fact = f"The event at {place} has the id of the first event, but its append has another stored form"
        # The cause can also be another due time, for which Leat's message has the remedy.
        opening = str(error) if any(event.due_at for event in events) else fact
        message = (
            f"{opening}. If another deployment has written it with another version, name or tag, this call is a "
            "repeat, and must keep its id. A command_id recognises such repeats"
        )
        return LeatError(message, error.status, error.answer)

    async def repeat(self, pending: PendingAppend) -> Appended:
        if (pending.basin, pending.stream) != (self.basin, self.name):
            fact = f"The append was for {pending.stream!r} of {pending.basin!r}"
            raise ValueError(f"{fact}, and this is a client of {self.name!r} of {self.basin!r}")
        return (await self._send(pending, may_be_stored=True)).appended

    async def _send(self, pending: PendingAppend, *, may_be_stored: bool, waited: float = 0) -> Receipt:
        expected = "skipped" if pending.skips_stored else "last"
        request = Request("POST", f"{self.path}/events", {"basin": self.basin}, pending.body, expects=expected)
        append = Append(self.api, lambda: self.api.exchange(request), may_be_stored=may_be_stored)
        try:
            receipt, headers = await append.send(waited)
        except LeatError as error:
            if not append.may_be_stored or (is_id_of_erased(error) and pending.only_searches):
                raise
            if not is_id_of_erased(error):
                raise self._unknown_outcome(pending, str(error)) from error
            first = error.answer["position"]
            if pending.has_own_id:
                fact = f"The erased event at position {first} has its id, and can be from this call or an earlier one"
                remedy = "No retry can tell which. To store the data again, use a new id"
                raise self._unknown_outcome(pending, f"{fact}. {remedy}") from error
            last = first + len(json.loads(pending.body)["events"]) - 1
            return Receipt(Appended(first, last), pending)
        except BaseException as interruption:
            if append.may_be_stored:
                self.note_interruption(pending, interruption)
            raise
        is_repeat = headers.get("leat-repeat") == "true"
        if receipt.get("warning"):
            self._pass_on_warning(receipt)
        first, last = receipt["first"], receipt["last"]
        if pending.skips_stored:
            batch = AppendedBatch(first, last, is_repeat, positions=receipt["positions"], skipped=receipt["skipped"])
            return Receipt(batch, pending)
        timestamp = None if is_repeat else receipt.get("timestamp")
        return Receipt(Appended(first, last, pending.has_own_id and is_repeat), pending, timestamp)

    def note_interruption(self, pending: PendingAppend, interruption: BaseException) -> None:
        """Lets `unknown_outcome` find out that a cancelled call may have stored its events."""
        cause = f"The call was ended by {type(interruption).__name__}"
        self._unknown_outcome(pending, cause).attach_to(interruption)

    def _pass_on_warning(self, receipt: Json) -> None:
        message = f"Leat warns about the stream {self.name!r} of {self.basin}: {receipt['warning']}"
        codes = warning_codes(receipt)
        # Each warning about a due time concerns another request, whose timer may be lost.
        if "other_due_time" in codes:
            self.warn(message)
        else:
            self.warn_once("retention" if codes == ["events_expire"] else message, message)

    def _unknown_outcome(self, pending: PendingAppend, cause: str) -> UnknownOutcomeError:
        message = f"The append to {self.name!r} may or may not be stored. {cause}"
        if self.api.runtime.is_async:
            return UnknownOutcomeError(message, None, pending)
        return UnknownOutcomeError(message, lambda: finish(self.repeat(pending)), pending)

    async def save_state(self, body: Json) -> Exception | None:
        """Saves a state without retries, and returns any failure. Without the state, reads only take longer."""
        try:
            await self.api.send(Request("PUT", f"{self.path}/state", {"basin": self.basin}, body))
        except (LeatError, UnicodeEncodeError) as error:
            log.info("The state %r of %r was not saved: %s", body["name"], self.name, error)
            return error
        return None

    async def drop_states(self) -> None:
        await self.api.call(Request("DELETE", f"{self.path}/state", {"basin": self.basin}))

    async def erase(self, body: Json) -> Erasure:
        """Sends the request until the erasure is complete. A dry run is sent once, because another would begin anew."""
        query = body.get("query", [])
        check_erased_tags(query)
        # The caller of `for_stream` has named the aggregate, as a tag would. But a feed has the copies of all.
        if self.is_child and not body["copies_only"] and selects_part_of_stream(query):
            body = body | {"confirm_all": True}
        request = Request("POST", f"{self.path}/erase", {"basin": self.basin}, body, expects="is_complete")
        if body["dry_run"]:
            return erasure_of(await self.api.call(request))
        erasing = Erasing(self.api, request)
        try:
            return erasure_of(await erasing.finish())
        except LeatError as error:
            if not erasing.may_have_begun:
                raise
            fact = f"The erasure in {self.name!r} may be done only in part, so call erase again"
            raise LeatError(f"{fact}. {error}", error.status, code="erasure_incomplete") from error

    async def link(self, query: Query, expires_in: int) -> Link:
        # Reading a feed takes the right to read all its streams. The query still limits the events.
        streams = {"prefix": ""} if await self.is_feed() else {"stream": self.name}
        body = {"basin": self.basin, **streams, "query": query, "expires_in": expires_in}
        answer = await self.api.call(Request("POST", "links", body=body, expects="link"))
        # A server without a token ignores links, and would show all events if the address lacked the query.
        parameters = {"basin": self.basin, "query": compact(query) if fits_url(query) else None, "link": answer["link"]}
        url = self.api.url
        events_url = root_of(url) + route_of(Request("GET", f"{self.path}/events", parameters))
        return Link(url, self.basin, self.name, answer["link"], answer["expires_at"], events_url)

    def _without_content(self, found: Json, kind: str, remedy: str) -> LeatError:
        fact = f"The event at position {found['position']} of {self.name!r} was {kind}"
        return LeatError(f"{fact}. {remedy}", answer={"position": found["position"]}, code=f"event_{kind}")


class Erasing:
    """The requests of one erasure."""

    def __init__(self, api: Api, request: Request) -> None:
        self._api = api
        self._request = request
        self.may_have_begun = False

    async def finish(self) -> Json:
        """Sends the request until the erasure is complete. The timeout begins again whenever it has advanced."""
        progress = await self._api.retry(self._attempt)
        while not progress["is_complete"]:
            progress = await self._advance_from(progress["searched"])
        return progress

    async def _advance_from(self, searched: int) -> Json:
        for seconds in self._api.pauses():
            await self._api.pause(seconds)
            progress = await self._api.retry(self._attempt)
            # The number can also fall, because a repair makes Leat begin again.
            if progress["is_complete"] or progress["searched"] != searched:
                return progress
        raise LeatError(f"It stays at {searched} searched positions")

    async def _attempt(self) -> Json:
        try:
            progress = await self._api.send(self._request)
        except LeatError as error:
            self.may_have_begun |= is_indefinite(error)
            raise
        self.may_have_begun = True
        return progress


def check_erased_tags(query: Query) -> None:
    """Refuses the copied tags of an event, with which an erasure would miss the entity's events of other commands."""
    for item in query:
        tags = set(item.get("tags", ()))
        if len(tags) > 1 and (tag := next((tag for tag in tags if tag.startswith(COMMAND_PREFIX)), None)):
            message = (
                f"An item of this erasure has the tag {tag!r} beside other tags, so it would miss the events of other "
                "commands. Leave that tag out, or select single events with positions"
            )
            raise LeatError(message, code="invalid")


def selects_part_of_stream(query: Query) -> bool:
    return bool(query) and all(item.get("types") or item.get("tags") for item in query)


def feed_of_tenant() -> LeatError:
    message = (
        f"This token puts a prefix before the names of streams (auto_prefix_streams), so {FEED_NAME!r} is not the "
        "feed, but a stream that does not exist. Keep the events of a tenant in one stream, or read the feed with a "
        "token for all streams"
    )
    return LeatError(message, code="stream_not_found")


def recovery_advice(stream: str) -> str:
    """Says how to get expired or trimmed events back. `--untrim` does not apply to a feed."""
    if stream == FEED_NAME:
        return "Check the retention of the feed"
    return (
        "Check the retention of the stream. If they should have been kept, "
        '"leat repair --untrim POSITION BASIN STREAM" can bring them back (see docs/operate/repair.md)'
    )


def refuses_several_reads(error: LeatError) -> bool:
    """Whether a gateway refuses the kind of request, whatever its reads are."""
    return error.code in ("gateway", "not_found", "redirect") and not error.is_temporary()


def warning_codes(answer: Json) -> list[str]:
    """The kinds of the warnings in a page or a receipt. Their text is only for people."""
    return [detail["code"] for detail in answer.get("warning_details", ())]


def types_in(query: Query) -> list[str]:
    return [name for item in query for name in item.get("types", ())]


def explain_denial(error: LeatError, types: Iterable[str]) -> None:
    """Adds to `permission_denied` that the token may lack one of the stored names of a renamed type."""
    if error.code == "permission_denied":
        error.args = (f"{error}{renaming_hint(types)}",)


@contextmanager
def explaining_denial(query: Query) -> Iterator[None]:
    try:
        yield
    except LeatError as error:
        explain_denial(error, types_in(query))
        raise


def cursor_of(page: Json) -> Cursor:
    return Cursor(page["head"], page["history"])


def erasure_of(answer: Json) -> Erasure:
    is_cut = answer.get("has_more_types") or answer.get("has_more_tags")
    return Erasure(
        events=answer["records"],
        copies=answer["copies"],
        is_complete=answer["is_complete"] and not is_cut,
        types=answer.get("types", {}),
        other_tags=answer.get("other_tags", {}),
    )


def condition_of(items: Sequence[object], after: Cursor) -> Json:
    return {"fail_if_events_match": items, "after": after.position, "history": after.history}


def count_up_to(position: int | None) -> int:
    """The number of positions up to and including this one."""
    return 0 if position is None else position + 1


def append_body(events: Sequence[Event], others: Json) -> bytes:
    """The body of an append, with the `others` as its fields after the events."""
    batch = [encode_event(event) for event in events]
    # Encode once, so that a retry sends the same bytes even if the caller has changed its objects.
    try:
        body = compact({"events": batch, **others}).encode()
    except UnicodeEncodeError:
        # The `UnicodeEncodeError` holds the whole request, so it is not chained.
        raise ValueError("A text of an event has half of a character, which is a lone surrogate") from None
    for event in events:
        check_keys(event.data)
    # Leat would close the connection before it has the whole request, which looks like an unknown outcome.
    if len(body) > REQUEST_BYTES_MAX:
        raise LeatError("The events of one append must not exceed 1 MiB", code="invalid")
    return body
