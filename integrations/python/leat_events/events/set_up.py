"""Creates what a client needs and its store lacks: the basin, and a stream or the feed.

Any number of processes may do that at once, at each start. So no step changes an existing setting, and the next call
completes one that has stopped halfway.
"""

from urllib.parse import quote

from ..errors import LeatError
from ..http.api import FOREVER, Json, Request
from .routes import FEED_NAME, Routes

UNREADABLE = ("basin_not_found", "stream_not_found", "permission_denied")
INFINITE = '{"infinite":{}}'


class SetUp:
    def __init__(self, routes: Routes) -> None:
        self._routes = routes
        self._api = routes.api
        self._in_basin = {"basin": routes.basin}
        self._basin_path = f"basins/{quote(routes.basin, safe='')}"

    async def run(self) -> None:
        """For a token that may create nothing, it is enough that the stream exists."""
        is_feed = self._routes.name == FEED_NAME
        try:
            await (self._ensure_feed() if is_feed else self._ensure_stream())
        except LeatError as error:
            if error.code != "permission_denied":
                raise
            if is_feed and error.answer.get("reason") != "read_only":
                await self._warn_unless_feed_exists(error)
            elif not await self._read(limit=1):
                raise

    async def _warn_unless_feed_exists(self, refusal: LeatError) -> None:
        """The token may be meant only for other streams, and a read of a missing feed fails by itself."""
        if not await self._routes.is_feed():
            fact = f"This token may not check or enable the feed {FEED_NAME!r}"
            self._warn(f"{fact}. If it is missing, call set_up with a token that may. {refusal}")

    async def _ensure_stream(self) -> None:
        # The token may be for the streams of a basin that exists.
        await self._call_unless(self._new_basin(), "resource_already_exists", "permission_denied")
        request = Request("POST", "streams", self._in_basin, {"stream": self._routes.name, "config": FOREVER})
        await self._call_unless(request, "resource_already_exists")

    def _new_basin(self, **config: object) -> Request:
        return Request("POST", "basins", body=self._in_basin | {"config": {"default_stream_config": FOREVER, **config}})

    async def _ensure_feed(self) -> None:
        self._check_feed(await self._enabled_feed())
        if config := await self._call_unless(Request("GET", self._basin_path), "permission_denied"):
            self._check_basin(config)
        await self._ensure_index()

    async def _ensure_index(self) -> None:
        page = await self._read(before=0, limit=1)
        # With a prefix in the token, the name means another stream.
        if "edition" in (page or {}) or self._api.namespace:
            return
        try:
            await self._call_unless(Request("PUT", f"{self._routes.path}/index", self._in_basin), "stream_not_found")
        except LeatError as error:
            # Without a page, the index may well exist.
            if page is None or error.code != "permission_denied":
                raise
            fact = f"The feed {FEED_NAME!r} has no index, and set_up may not create it"
            self._warn(f"{fact}. Call set_up with a token that may. {error}")

    async def _enabled_feed(self) -> Json:
        """Returns the settings of the feed, and fails if it cannot have its name."""
        basin = self._routes.basin
        feed = await self._find_feed()
        if feed is None and not await self._has_stream():
            # The token may be unable to see a stream that has the name.
            feed = await self._call_unless(self._enabling({"history": True, **FOREVER}), "resource_already_exists")
        # If the name is taken, another process may just have enabled the feed.
        feed = feed or await self._find_feed()
        if feed is None:
            fact = f"{FEED_NAME!r} is an ordinary stream in the basin {basin!r}, so set_up cannot enable the feed"
            remedy = "To get the events of all streams, delete that stream, and call set_up again"
            raise LeatError(f"{fact}. {remedy}", code="resource_already_exists")
        if feed["name"] != FEED_NAME:
            fact = f"The feed of the basin {basin!r} is named {feed['name']!r}, so set_up cannot create {FEED_NAME!r}"
            raise LeatError(f"{fact}. Open that name instead", code="resource_already_exists")
        # Without settings, the request continues an enabling with those that it has.
        return feed if feed["state"] == "active" else await self._api.call(self._enabling({}))

    def _enabling(self, settings: Json) -> Request:
        return Request("PUT", f"{self._basin_path}/feed", body=settings, expects="state")

    async def _find_feed(self) -> Json | None:
        """Returns the settings of the basin's feed, if it has one. It creates a missing basin."""
        request = Request("GET", f"{self._basin_path}/feed", expects="state")
        try:
            feed = await self._call_unless(request, "feed_not_found")
        except LeatError as error:
            if error.code != "basin_not_found":
                raise
            await self._call_unless(self._new_basin(create_stream_on_append=True), "resource_already_exists")
            return None
        return feed if feed and feed["state"] != "removing" else None

    def _check_feed(self, feed: Json) -> None:
        subject = f"The feed {FEED_NAME!r}"
        remedy = "remove the feed, and call set_up again"
        if seconds := retention_seconds(feed):
            self._warn(f"{subject} deletes events after {seconds} seconds: set its retention_policy to {INFINITE}")
        if not feed["history"]:
            fact = f"{subject} was enabled without history, so it lacks the events from before that"
            self._warn(f"{fact}. To get them, {remedy}")
        if not feed["bodies"]:
            self._warn(f"{subject} was enabled without bodies, so its events have no data. To get it, {remedy}")

    def _check_basin(self, config: Json) -> None:
        basin = self._routes.basin
        if not config.get("create_stream_on_append"):
            remedy = "set its create_stream_on_append to true, or call set_up for each stream"
            self._warn(f"The basin {basin!r} does not create streams on append: {remedy}")
        if seconds := retention_seconds(config.get("default_stream_config") or {}):
            remedy = f"set the retention_policy of its default_stream_config to {INFINITE}"
            self._warn(f"New streams of the basin {basin!r} delete events after {seconds} seconds: {remedy}")

    def _warn(self, message: str) -> None:
        self._routes.warn_once(message, message)

    async def _read(self, **options: int) -> Json | None:
        request = Request("GET", f"{self._routes.path}/events", self._in_basin | options, expects="events")
        return await self._call_unless(request, *UNREADABLE)

    async def _has_stream(self) -> bool:
        request = Request("GET", self._routes.path, self._in_basin)
        return await self._call_unless(request, *UNREADABLE, "stream_deletion_pending") is not None

    async def _call_unless(self, request: Request, *codes: str) -> Json | None:
        """Returns the response to a request, or `None` for an error with one of these codes."""
        try:
            return await self._api.call(request)
        except LeatError as error:
            if error.code not in codes:
                raise
            return None


def retention_seconds(config: Json) -> int | None:
    policy: dict[str, int] = config.get("retention_policy") or {}
    return policy.get("age")
