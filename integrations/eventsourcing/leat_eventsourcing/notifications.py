"""Notifications from the feed. An id is a position in the feed plus one."""

from collections import deque
from collections.abc import Sequence
from threading import Event
from typing import Any, NoReturn, cast

from eventsourcing.persistence import (
    ApplicationRecorder,
    DataError,
    Notification,
    NotSupportedError,
    PersistenceError,
    ProgrammingError,
    StoredEvent,
    Subscription,
)

from .aggregates import LeatAggregateRecorder, decode
from .client import RECORDS_MAX, Client
from .erasure import Erasure
from .errors import LostEventError
from .stream import Page, Record, SeqNum, Stream, TailOffset

# After a restore, a feed begins at the time in microseconds. No other feed gets that far.
RESTORED_START_MIN = 10**15


class UnassignedId:
    """Takes the place of a notification id in the result of `save`, and refuses every use.

    Without ids, `save` would return no recordings, and runners would silently never prompt a follower.
    """

    def _refuse(self, *_: object) -> NoReturn:
        raise NotSupportedError("Leat assigns notification ids after save(): use recorder.max_notification_id()")

    __eq__ = __lt__ = __le__ = __gt__ = __ge__ = __add__ = __radd__ = __sub__ = __rsub__ = _refuse
    # `sqlite3` calls `__conform__` for a parameter.
    __bool__ = __index__ = __hash__ = __conform__ = _refuse

    def __repr__(self) -> str:
        return "<notification id that Leat has not assigned yet>"


class LeatApplicationRecorder(LeatAggregateRecorder, ApplicationRecorder):
    def __init__(self, client: Client, basin: str, application: str, erasure: Erasure, feed: str) -> None:
        super().__init__(client, basin, application, erasure)
        self._feed = Stream(client, basin, feed)

    def insert_events(self, stored_events: Sequence[StoredEvent], **kwargs: Any) -> Sequence[int]:
        super().insert_events(stored_events, **kwargs)
        return [cast(int, UnassignedId()) for _ in stored_events]

    def select_notifications(
        self,
        start: int | None,
        limit: int,
        stop: int | None = None,
        topics: Sequence[str] = (),
        *,
        inclusive_of_start: bool = True,
    ) -> Sequence[Notification]:
        position = max(0, (start or 0) - (1 if inclusive_of_start else 0))
        found: list[Notification] = []
        # The feed also has creations, and the events of other applications.
        count = 2 * limit
        while len(found) < limit:
            page = self.read_feed(position, count)
            if not inclusive_of_start:
                check_tracked(position, page)
            for change in page.records:
                if len(found) == limit or (stop is not None and change.seq_num >= stop):
                    return found
                if notification := self.notification_of(change, topics):
                    found.append(notification)
            # While other applications write, no read is empty.
            if not page.records or page.records[-1].seq_num + 1 == page.tail:
                break
            position, count = page.records[-1].seq_num + 1, RECORDS_MAX
        return found

    def max_notification_id(self) -> int | None:
        # The tail would not do: a follower never reaches an id that is not that of a notification.
        page = self._feed.read(TailOffset(0), 1)
        if not page.exists:
            raise self._no_feed()
        end, count = page.start(0), 1
        first = self._feed.read(SeqNum(0), 1).start(0)
        while end > first:
            start = max(first, end - count)
            for change in reversed(list(self._feed.scan(start, end))):
                if notification := self.notification_of(change, ()):
                    return notification.id
            end, count = start, min(10 * count, RECORDS_MAX)
        return None

    def subscribe(self, gt: int | None = None, topics: Sequence[str] = ()) -> Subscription[ApplicationRecorder]:
        return LeatSubscription(self, self._client, gt, topics)

    def read_feed(self, position: int, count: int, stop: Event | None = None) -> Page:
        """Reads from exactly this position, where 0 is the beginning. With `stop`, it waits like `Stream.read`."""
        page = self._feed.read(SeqNum(position), count, stop)
        if not page.exists:
            raise self._no_feed()
        first = page.start(position)
        if first > position and not (position == 0 and first >= RESTORED_START_MIN):
            raise DataError(
                f"The notifications up to id {first} have expired. If the basin was restored, rebuild the view"
            )
        return page

    def notification_of(self, change: Record, topics: Sequence[str]) -> Notification | None:
        """The event of this application in a record of the feed, if there is one."""
        # The headers of the feed come first, and override those of the record.
        headers = dict(reversed(change.headers))
        # `leat repair` replaces a damaged event by a record that names no stream.
        kind = b"lost" if b"leat-lost" in headers else headers[b"leat-type"]
        name = headers.get(b"leat-stream", self._prefix.encode()).decode()
        if not name.startswith(self._prefix) or kind not in (b"record", b"reference", b"lost"):
            return None
        if kind == b"lost":
            raise LostEventError(
                f"The events at id {change.seq_num + 1} are lost. To go on without them, start after it"
            )
        record = change
        if kind == b"reference":
            seq_num, timestamp = int(headers[b"leat-seq-num"]), int(headers[b"leat-timestamp"])
            found = Stream(self._client, self._basin, name).read(SeqNum(seq_num), 1).records
            # The timestamp tells a deleted event from a record in a new stream of the same name.
            if not found or (found[0].seq_num, found[0].timestamp) != (seq_num, timestamp):
                return None
            record = found[0]
        if record.is_erased():
            self._erasure.check(f"The event of {name!r} with id {change.seq_num + 1}")
            return None
        event = decode(record, name)
        if topics and event.topic not in topics:
            return None
        return Notification(event.originator_id, event.originator_version, event.topic, event.state, change.seq_num + 1)

    def _no_feed(self) -> ProgrammingError:
        return ProgrammingError(f"{self._basin} has no feed {self._feed.name!r}: start once with CREATE_TABLE=yes")


def check_tracked(notification_id: int, following: Page) -> None:
    """A reader that continues after an id has got it from the feed, so that cannot be shorter."""
    if following.start(notification_id) < notification_id:
        raise DataError(
            f"Id {notification_id} is beyond the end of the feed. If the feed was replaced, rebuild the view"
        )


class LeatSubscription(Subscription[LeatApplicationRecorder]):
    def __init__(
        self, recorder: LeatApplicationRecorder, client: Client, gt: int | None, topics: Sequence[str]
    ) -> None:
        super().__init__(recorder, gt, topics)
        self._client = client
        self._position = int(gt or 0)
        self._changes = deque[Record]()
        self._stop = Event()

    def stop(self) -> None:
        super().stop()
        self._client.interrupt(self._stop)

    def __next__(self) -> Notification:
        try:
            while not self._stop.is_set():
                if not self._changes:
                    page = self._recorder.read_feed(self._position, RECORDS_MAX, self._stop)
                    check_tracked(self._position, page)
                    self._changes.extend(page.records)
                    continue
                notification = self._recorder.notification_of(self._changes[0], self._topics)
                self._position = self._changes.popleft().seq_num + 1
                if notification:
                    return notification
        except PersistenceError:
            if not self._stop.is_set():
                raise
        raise StopIteration
