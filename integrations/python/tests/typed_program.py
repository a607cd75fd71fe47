"""A program for mypy, which also fails it for a needless `type: ignore`. Nothing runs it."""

import sqlite3
from dataclasses import dataclass
from typing import Any, assert_type

from pydantic import BaseModel

from leat_events import (
    AsyncEventStream,
    Batch,
    Decided,
    Event,
    EventStream,
    Model,
    ReactionContext,
    StoredEvent,
    event_type,
    sqlite,
)


@dataclass
class Booked:
    seat: int


class Cancelled(BaseModel):
    reason: str


BOOKED = event_type("booked", Booked, lambda booked: [f"seat:{booked.seat}"])
TICKETS = BOOKED | event_type("cancelled", Cancelled)
event_type("booked", Booked, lambda booked: [booked.row])  # type: ignore[attr-defined]


def count(seats: int, event: StoredEvent[Booked | Cancelled]) -> int:
    return seats + 1 if isinstance(event.data, Booked) else seats - len(event.data.reason)


def count_booked(seats: int, event: StoredEvent[Booked]) -> int:
    return seats + event.data.seat


def count_plain(seats: int, event: StoredEvent) -> int:
    return seats + int(event.data["seats"])


SEATS = Model("seats", TICKETS.query("show:1"), 0, count)
Model("seats", TICKETS.query(), 0, count_booked)  # type: ignore[arg-type]
Model("seats", BOOKED.query(), 0, lambda seats, event: seats + event.data.row)  # type: ignore[attr-defined]
Model("seats", BOOKED.query("a") | TICKETS.query("b"), 0, count)
Model("seats", BOOKED.query("a") | TICKETS.query("b"), 0, count_booked)  # type: ignore[arg-type]
PLAIN = Model("plain", [{"tags": ["a"]}], 0, count_plain)


def insert(db: sqlite3.Connection, event: StoredEvent[Booked]) -> None:
    db.execute("INSERT INTO seats VALUES (?)", [event.data.seat])


TAKEN = sqlite.view("taken", version=1, query=BOOKED.query(), schema="CREATE TABLE seats (seat)", apply=insert)
sqlite.view("taken", version=1, query=TICKETS.query(), schema="", apply=insert)  # type: ignore[arg-type]


def blocking(stream: EventStream) -> None:
    assert_type(stream.read(TICKETS.query()).events[0].data, Booked | Cancelled)
    assert_type(stream.last(BOOKED.query()), StoredEvent[Booked] | None)
    assert_type(next(stream.follow(BOOKED.query())), Batch[Booked])
    assert_type(stream.read([{"tags": ["a"]}]).events[0].data, Any)
    assert_type(TICKETS.decode(stream.read().events[0]).data, Booked | Cancelled)
    assert_type(stream.state(SEATS, as_of=7), int)
    assert_type(stream.select(TAKEN, lambda db: db.execute("SELECT * FROM seats").fetchall()), list[Any])
    stream.select(TAKEN, lambda db: db.query("SELECT 1"))  # type: ignore[attr-defined]
    stream.append([TICKETS.event(Booked(1)), Event("plain", data={"a": 1})])
    stream.append([BOOKED.event(Cancelled(reason="ill"))])  # type: ignore[arg-type]
    stream.decide(SEATS, book)  # type: ignore[arg-type]


def mail(event: StoredEvent[Booked], context: ReactionContext) -> None:
    print(event.data.seat, context.attempt)


def reacting(stream: EventStream) -> None:
    stream.wsgi_handler({"mails": BOOKED.reaction(mail)})
    stream.wsgi_handler({"mails": BOOKED.reaction(lambda event, _: assert_type(event.data, Booked))})
    stream.wsgi_handler({"mails": BOOKED.reaction(lambda _, context: assert_type(context, ReactionContext))})
    TICKETS.reaction(mail)  # type: ignore[arg-type]


async def book(seats: int) -> list[Event]:
    return [TICKETS.event(Booked(seats))]


async def with_asyncio(stream: AsyncEventStream) -> None:
    async for batch in stream.catch_up(TICKETS.query()):
        assert_type(batch.events[0].data, Booked | Cancelled)
    assert_type(await stream.decide(SEATS, book), Decided | None)
    assert_type(await stream.select(TAKEN, lambda db: db.total_changes), int)
    await stream.decide((SEATS, PLAIN), lambda seats, plain: [TICKETS.event(Booked(seats + plain))])
