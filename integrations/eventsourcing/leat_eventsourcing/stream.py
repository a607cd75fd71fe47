"""One stream of records: reads, and appends that are stored at most once."""

from base64 import b64decode, b64encode
from collections.abc import Iterator
from threading import Event
from typing import NamedTuple
from uuid import uuid4

from eventsourcing.persistence import DataError, InterfaceError, OperationalError
from leat_events.transport import recovery_advice

from .basins import create_stream
from .client import FOREVER, RECORDS_MAX, Client, Json, Request, compact, stream_path
from .errors import RequestError, UnknownOutcomeError, is_indefinite

BYTES_MAX = 1 << 20
# A basin may create streams on append or on read.
HEADERS = {"s2-format": "base64", "s2-stream-config": compact(FOREVER)}


class Record(NamedTuple):
    headers: list[tuple[bytes, bytes]]
    body: bytes
    seq_num: int = 0
    """Leat assigns this and the timestamp."""
    timestamp: int = 0

    @staticmethod
    def from_json(record: Json) -> "Record":
        headers = [(b64decode(name), b64decode(value)) for name, value in record.get("headers", [])]
        return Record(headers, b64decode(record.get("body", "")), record["seq_num"], record["timestamp"])

    def to_json(self) -> Json:
        headers = [[b64encode(part).decode() for part in header] for header in self.headers]
        return {"headers": headers, "body": b64encode(self.body).decode()}

    def metered_bytes(self) -> int:
        return 8 + len(self.body) + sum(2 + len(name) + len(value) for name, value in self.headers)

    def is_erased(self) -> bool:
        return (b"leat-erased", b"true") in self.headers

    def is_lost(self) -> bool:
        return (b"leat-lost", b"true") in self.headers

    def has_content(self) -> bool:
        return not (self.is_erased() or self.is_lost())


class SeqNum(NamedTuple):
    seq_num: int


class TailOffset(NamedTuple):
    tail_offset: int


class Page(NamedTuple):
    records: list[Record]
    tail: int | None
    """The next sequence number of the stream, if Leat has reported it."""
    exists: bool = True

    def start(self, default: int) -> int:
        """The sequence number at which the read has really begun."""
        return self.records[0].seq_num if self.records else default if self.tail is None else self.tail


class Stream:
    def __init__(self, client: Client, basin: str, name: str) -> None:
        self._path = f"{stream_path(name)}/records"
        self._client = client
        self._basin = basin
        self.name = name

    def read(self, start: SeqNum | TailOffset, count: int, stop: Event | None = None) -> Page:
        """With `stop`, waits some seconds for a record, unless that event is set."""

        def attempt() -> Page:
            page = self._read_once(start, count, stop)
            if stop or page.records or page.tail is not None:
                return page
            # Leat reports no tail if all records have expired. The second read shows that this holds up to the tail.
            end = self._read_once(TailOffset(0), 1)
            again = self._read_once(start, count)
            return again if again.records else end

        return self._client.retry(attempt)

    def last(self) -> Record | None:
        page = self.read(TailOffset(1), 1)
        if not page.records and page.tail:
            raise self._missing(page.tail)
        return page.records[0] if page.records else None

    def scan(self, start: int, end: int) -> Iterator[Record]:
        """Yields the records from `start` up to `end` or the tail, exclusively."""
        while start < end:
            page = self.read(SeqNum(start), end - start)
            if page.start(start) > start:
                raise self._missing(page.start(start))
            yield from page.records
            start += len(page.records)
            if not page.records or start == page.tail:
                return

    def try_append(self, position: int, records: list[Record]) -> bool:
        """Appends at this sequence number, unless the stream has another tail.

        All attempts name the same position, so at most one is stored, and the record there shows whose it was.
        """
        mark = (b"append-id", uuid4().hex.encode())
        records = [Record([*records[0].headers, mark], records[0].body), *records[1:]]
        metered = sum(record.metered_bytes() for record in records)
        if len(records) > RECORDS_MAX or metered > BYTES_MAX:
            size = f"{len(records)} events and {metered} bytes"
            raise DataError(f"Leat saves up to {RECORDS_MAX} events and {BYTES_MAX} bytes at once, not {size}")
        may_be_stored = False

        def attempt() -> bool:
            nonlocal may_be_stored
            try:
                self._append(position, records)
            except RequestError as error:
                may_be_stored |= is_indefinite(error)
                if not (may_be_stored or "seq_num_mismatch" in error.answer):
                    raise
                # Also after the first attempt: a proxy may have sent it twice.
                found = self._read_once(SeqNum(position), 1).records
                if found and found[0].seq_num == position and found[0].has_content():
                    return mark in found[0].headers
                if may_be_stored:
                    raise
                return False
            return True

        try:
            return self._client.retry(attempt)
        except (OperationalError, InterfaceError) as error:
            if may_be_stored:
                raise UnknownOutcomeError(f"The append to {self.name!r} may or may not be stored. {error}") from error
            raise

    def _append(self, position: int, records: list[Record]) -> None:
        body = {"records": [record.to_json() for record in records], "match_seq_num": position}
        request = Request("POST", self._path, {"basin": self._basin}, body, HEADERS, expects="end")
        try:
            self._client.send(request)
        except RequestError as error:
            if position != 0 or error.code != "stream_not_found":
                raise
            create_stream(self._client, self._basin, self.name)
            self._client.send(request)

    def _read_once(self, start: SeqNum | TailOffset, count: int, stop: Event | None = None) -> Page:
        wait = self._client.wait_seconds if stop else None
        query = {"basin": self._basin, **start._asdict(), "count": min(count, RECORDS_MAX), "wait": wait}
        try:
            batch = self._client.send(Request("GET", self._path, query, headers=HEADERS, expects="records"), stop)
        except RequestError as error:
            if error.status == 416:
                return Page([], error.answer["tail"]["seq_num"])
            if error.code == "stream_not_found":
                return Page([], 0, exists=False)
            raise
        tail = batch.get("tail")
        return Page([Record.from_json(record) for record in batch["records"]], tail["seq_num"] if tail else None)

    def _missing(self, count: int) -> DataError:
        fact = f"The first {count} records of {self.name!r} have expired or were trimmed"
        return DataError(f"{fact}. {recovery_advice(self.name)}")
