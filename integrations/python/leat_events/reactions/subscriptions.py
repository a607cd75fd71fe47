"""Creates, changes and deletes the subscriptions of one stream."""

import re
from dataclasses import dataclass
from urllib.parse import quote

from ..common.checks import check_choice, check_whole_number
from ..common.types import Cursor, Query, QueryItem
from ..errors import LeatError
from ..events.queries import normal_query
from ..events.routes import Routes, log, types_in
from ..events.stored_form import renaming_hint
from ..http.api import Json, Request, compact

NAME = r"[A-Za-z0-9_:-][A-Za-z0-9_.:-]{0,127}"
# Another process can create or delete a subscription between two requests.
RACES = ("resource_already_exists", "subscription_not_found")
# Leat does not show `headers`, so they always count as a change.
CHANGEABLE = ("url", "queue", "park_after", "batch_events", "batch_bytes", "timeout_ms", "headers")


@dataclass(frozen=True, kw_only=True)
class Settings:
    """What a program asks of a subscription. The names are those of Leat, and `None` means that it is left out."""

    url: str | None
    queue: str | None
    query: list[QueryItem] | None
    delay_ms: int | None
    when: str | None
    position: int | None
    history: str | None
    group_by_tag: str | None
    park_after: int | None
    batch_events: int | None
    batch_bytes: int | None
    timeout_ms: int | None
    headers: dict[str, str] | None

    def __post_init__(self) -> None:
        receivers = [receiver for receiver in (self.url, self.queue) if receiver is not None]
        if len(receivers) != 1 or not isinstance(receivers[0], str):
            raise TypeError("subscribe needs a string as either url or queue")
        if self.when is not None:
            check_choice(self.when, ("arrival", "due"), "when")
        if self.when == "due" and self.delay_ms:
            raise TypeError('when="due" excludes a delay. Add the delay to due_at')


class Subscription:
    def __init__(self, routes: Routes, name: str) -> None:
        self._routes = routes
        self._api = routes.api
        self._stream = routes.name
        self._name = check_name(name)
        self._path = f"basins/{quote(routes.basin, safe='')}/subscriptions/{name}"

    async def ensure(self, wanted: Settings, *, change_query: bool) -> None:
        for seconds in self._api.pauses():
            await self._api.pause(seconds)
            try:
                if found := await self._find():
                    await self._change(found, wanted, change_query=change_query)
                else:
                    await self._create(wanted)
                return
            except LeatError as error:
                if error.code not in RACES:
                    raise
                last = error
        raise last

    async def delete(self) -> None:
        if await self._find():
            await self._api.call(Request("DELETE", self._path))

    async def _find(self) -> Json | None:
        try:
            found = await self._api.call(Request("GET", self._path, expects="position"))
        except LeatError as error:
            if error.code == "subscription_not_found":
                return None
            raise
        # All streams of a basin share the names of subscriptions.
        if not await self._is_own(found):
            followed = f"the stream {found['stream']!r}" if found.get("stream") else "the feed"
            raise LeatError(
                f"The subscription {self._name!r} follows {followed}, not {self._stream!r}", code="other_subscription"
            )
        return found

    async def _is_own(self, found: Json) -> bool:
        """A subscription of the feed names no stream."""
        if found.get("stream") is None:
            return await self._routes.counts_as_feed()
        return bool(found["stream"] == self._stream)

    async def _create(self, wanted: Settings) -> None:
        body = {field: value for field, value in vars(wanted).items() if value is not None}
        body |= {"format": "events", "stream": self._stream}
        if wanted.delay_ms == 0:
            del body["delay_ms"]
        if wanted.query and {} in wanted.query:
            del body["query"]
        await self._api.call(Request("PUT", self._path, body=body, expects="position"))

    async def _change(self, found: Json, wanted: Settings, *, change_query: bool) -> None:
        check_when(self._name, found, wanted.when or "arrival")
        if difference := fixed_difference(found, wanted):
            position = found["position"]
            fact = f"The subscription {self._name!r} has {difference}, which cannot be changed"
            remedy = (
                f"Choose a new name, or unsubscribe and then subscribe with start={position}, its position now. "
                "That drops its parked events, so resend them first"
            )
            if found["when"] == "due":
                remedy += ". It also drops the timers that are due, and not yet sent"
            raise LeatError(f"{fact}. {remedy}", answer={"position": position}, code="other_subscription")
        changes = changes_to(found, wanted)
        dropped = dropped_types(found.get("query", []), wanted.query or [])
        if "query" in changes and not change_query:
            fact = f"The subscription {self._name!r} has the query {compact(found.get('query', []))}"
            remedy = (
                "To change it, pass change_query=True. It then goes on as with "
                f"start={found['position']}, its position now, and keeps its parked events"
            )
            message = f"{fact}{renaming_hint(types_in(changes['query']))}{dropped}. {remedy}"
            raise LeatError(message, answer={"position": found["position"]}, code="other_subscription")
        check_omissions(self._name, found, wanted)
        # Resuming would let a trial restore call the real receivers, and would overrule an operator.
        if found.get("status") == "paused":
            remedy = "It sends nothing until you resume it in the console"
            log.warning("The subscription %r is paused, as after a restore. %s", self._name, remedy)
        # Even an empty change costs a write, and ends the pause after a failed call.
        if changes:
            await self._api.call(Request("PATCH", self._path, body=changes, expects="position"))
        if dropped:
            log.warning("The subscription %r has a new query%s", self._name, dropped)


def check_when(name: str, found: Json, wanted: str) -> None:
    """The usual advice, to subscribe again from the same position, would lose timers or send deadlines early."""
    if found["when"] == wanted:
        return
    fact = f"The subscription {name!r} has when={found['when']!r}, which cannot be changed"
    remedy = "Pass that, or choose a new name, and keep this one until it has sent its waiting events"
    raise LeatError(f"{fact}. {remedy}", answer={"position": found["position"]}, code="other_subscription")


def check_omissions(name: str, found: Json, wanted: Settings) -> None:
    """A call that leaves out the delay or the query may have forgotten it, so only an explicit value removes either."""
    if found.get("delay_ms") and wanted.delay_ms is None:
        fact = f"has a delay of {found['delay_ms'] / 1_000:.15g} seconds"
        remedy = "Pass that delay in each call, or delay=0 to remove it, which sends all waiting events at once"
    elif meaning_of(found.get("query", [])) and wanted.query is None:
        fact = f"has the query {compact(found['query'])}"
        remedy = "Pass that query in each call, or query=[] with change_query=True to get all events"
    else:
        return
    message = f"The subscription {name!r} {fact}, but subscribe got none. {remedy}"
    raise LeatError(message, answer={"position": found["position"]}, code="other_subscription")


def dropped_types(former: Query, query: Query) -> str:
    """Describes the types that a new query no longer names. After a rollback, a later release has added them."""
    has_all_types = not query or not all(item.get("types") for item in query)
    dropped = sorted(set(types_in(former)) - set(types_in(query)))
    if has_all_types or not dropped:
        return ""
    fact = f"With the new query, events of the types {dropped} are never sent"
    return f". {fact}. If a later release of your application has added these names, this one needs them, too"


def first_position(start: Cursor | int | None) -> int | None:
    if isinstance(start, Cursor):
        return 0 if start.position is None else check_whole_number(start.position, "The position of start") + 1
    return None if start is None else check_whole_number(start, "start")


def fixed_difference(found: Json, wanted: Settings) -> str | None:
    """Describes a setting that differs, and that only a new subscription can have otherwise."""
    if found.get("format") != "events":
        return 'the format "records"'
    if (found.get("queue") is None) != (wanted.queue is None):
        return "a url instead of a queue" if wanted.url is None else "a queue instead of a url"
    if found.get("group_by_tag") != wanted.group_by_tag:
        return f"group_by_tag={found.get('group_by_tag')!r}"
    return None


def changes_to(found: Json, wanted: Settings) -> Json:
    """Missing settings stay as an operator may have set them."""
    given = {field: getattr(wanted, field) for field in CHANGEABLE}
    changes: Json = {field: value for field, value in given.items() if value not in (None, found.get(field))}
    # Leat shows the URL of a queue that was given by its name.
    if "queue" in changes and found["queue"].endswith(f"/{wanted.queue}"):
        del changes["queue"]
    if wanted.delay_ms not in (None, found.get("delay_ms") or 0):
        changes["delay_ms"] = wanted.delay_ms or None
    if wanted.query is not None and meaning_of(found.get("query", [])) != meaning_of(wanted.query):
        changes["query"] = wanted.query
    # Leat shows whether `when` was chosen only while the query names a type, which a new query may begin to do.
    if wanted.when == "arrival" and (found.get("stops_at_timers") or "query" in changes):
        changes["when"] = "arrival"
    return changes


def meaning_of(query: Query) -> set[str]:
    """A value that does not depend on the order of items, types and tags."""
    items = normal_query(query)
    return set() if {} in items else set(map(compact, items))


def check_name(name: object) -> str:
    if not isinstance(name, str) or not re.fullmatch(NAME, name):
        rule = "1 to 128 letters, digits, '-', '_', '.' or ':', and no '.' at its start"
        raise ValueError(f"The name of a subscription must have {rule}, but is {name!r}")
    return name
