"""Events as dataclasses and Pydantic models."""

import sys
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, timedelta, tzinfo
from decimal import Decimal
from enum import Enum
from importlib.resources import files
from types import ModuleType
from typing import Any, Literal
from unittest import TestCase
from unittest.mock import patch
from uuid import UUID

from pydantic import BaseModel, ConfigDict, Field, PrivateAttr, SecretStr
from support import ClientCase, everywhere

from leat_events import Condition, Event, LeatError, Model, StoredEvent, event_type

NOON = datetime(2026, 1, 2, 12, tzinfo=UTC)


class Size(Enum):
    SMALL = "s"


@dataclass(frozen=True)
class Seat:
    place: tuple[int, str]
    beside: "Seat | None" = None


@dataclass
class Booked:
    show: int
    seats: list[Seat] = field(default_factory=list)


class Cancelled(BaseModel):
    model_config = ConfigDict(strict=True)

    show: int = Field(alias="showId")
    at: datetime = NOON


class EndOfSummer(tzinfo):
    """Like `ZoneInfo` in the hour that comes twice."""

    def utcoffset(self, time):
        return timedelta(hours=2 - time.fold)


def tags_of(data):
    return [f"show:{data.show}"]


TICKETS = event_type("booked", Booked, tags_of) | event_type("cancelled", Cancelled, tags_of)


def holder_of(hint):
    kind = make_dataclass("Holder", [("value", hint)])
    return kind, event_type("held", kind)


def stored(kind, data):
    return StoredEvent(kind, [], data, position=7, timestamp=0)


@everywhere
class Streams(ClientCase):
    def test_instances_come_back_from_every_read_and_are_plain_json_for_others(self):
        data = [Booked(1, [Seat((2, "a"), Seat((3, "b")))]), Cancelled(showId=1)]
        query = TICKETS.query("show:1")
        self.stream.append([TICKETS.event(one, ["guest:ann"]) for one in [*data, Booked(2)]], Condition(query))
        self.stream.append([Event("other", ["show:1"])])
        for batch in [self.stream.read(query), next(self.stream.catch_up(query)), next(self.stream.follow(query))]:
            self.assertEqual([event.data for event in batch.events], data)
        self.assertEqual(self.stream.last(query).data, data[1])
        plain = self.stream.last([{"types": ["cancelled"]}])
        self.assertEqual(plain.tags, ["show:1", "guest:ann"])
        self.assertEqual(plain.data, {"showId": 1, "at": "2026-01-02T12:00:00Z"})

    def test_a_model_folds_instances(self):
        kinds = Model("kinds", TICKETS.query(), [], lambda kinds, event: [*kinds, type(event.data).__name__], version=1)
        for data in [Booked(1), Cancelled(showId=1)]:
            self.stream.decide(kinds, lambda _, data=data: [TICKETS.event(data)])
        self.assertEqual(self.stream.state(kinds), ["Booked", "Cancelled"])

    def test_an_erased_event_that_is_delivered_has_no_data(self):
        self.stream.append([TICKETS.event(Booked(1))])
        self.stream.erase(TICKETS.query("show:1"))
        self.assert_fails("event_erased", self.stream.last, TICKETS.query())
        self.assertIsNone(self.new_stream(erased="deliver").last(TICKETS.query()).data)


class Conversions(TestCase):
    def test_each_type_of_a_field_has_plain_json(self):
        for hint, value, dumped in [
            (float, 1.5, 1.5),
            (bool | None, None, None),
            (int | str, "1", "1"),
            (Literal["a", 1], 1, 1),
            (Size, Size.SMALL, "s"),
            (datetime, NOON, "2026-01-02T12:00:00+00:00"),
            (date, NOON.date(), "2026-01-02"),
            (Decimal, Decimal("1.10"), "1.10"),
            (UUID, UUID(int=0), "00000000-0000-0000-0000-000000000000"),
            (set[str], {"b", "a", "c"}, ["a", "b", "c"]),
            (tuple[int, ...], (1, 2), [1, 2]),
            (dict[str, Size], {"a": Size.SMALL}, {"a": "s"}),
            (Any, {"a": [1]}, {"a": [1]}),
            (Cancelled, Cancelled(showId=1), {"showId": 1, "at": "2026-01-02T12:00:00Z"}),
        ]:
            kind, held = holder_of(hint)
            self.assertEqual(held.event(kind(value)).data, {"value": dumped})
            self.assertEqual(held.decode(stored("held", {"value": dumped})).data, kind(value))

    def test_a_class_can_gain_a_field_with_a_default_and_lose_one(self):
        self.assertEqual(TICKETS.decode(stored("booked", {"show": 1, "former": 2})).data, Booked(1))

    def test_an_event_that_does_not_fit_is_named_without_its_data(self):
        for text, event in [
            ("data lacks show", stored("booked", None)),
            ("data.show must be of the type int", stored("booked", {"show": "secret"})),
            (r"data.seats\[…\].place must have 2", stored("booked", {"show": 1, "seats": [{"place": ["secret"]}]})),
            ("data.showId: Input should be", stored("cancelled", {"showId": "secret"})),
            ("does not fit the class Cancelled", stored("cancelled", b"\xff")),
            ("has the type 'other'", stored("other", {})),
        ]:
            with self.assertRaisesRegex(LeatError, text) as raised:
                TICKETS.decode(event)
            error = raised.exception
            self.assertEqual((error.code, error.position, "secret" in str(error)), ("bad_event", 7, False))

    def test_data_that_would_not_come_back_is_refused(self):
        class Login(BaseModel):
            password: SecretStr

        for hint, value in [(int, "1"), (int, True), (float, float("nan")), (str | date, NOON.date()), (Any, {1: 2})]:
            kind, held = holder_of(hint)
            self.assertRaisesRegex(TypeError, "does not survive", held.event, kind(value))
        self.assertRaisesRegex(TypeError, "does not survive", event_type("login", Login).event, Login(password="x"))

    def test_a_choice_that_json_changes_is_refused(self):
        corner = Enum("Corner", {"FIRST": (0, 0)})
        kind, held = holder_of(corner)
        self.assertRaisesRegex(TypeError, "does not survive", held.event, kind(corner.FIRST))

    def test_a_refusal_names_the_field_without_its_value(self):
        kind, held = holder_of(dict[str, Any])
        with self.assertRaisesRegex(TypeError, r"Holder.value\[…\] would come back changed") as raised:
            held.event(kind({"secret": {1: "secret"}}))
        self.assertNotIn("secret", str(raised.exception))

    def test_a_time_in_the_hour_that_comes_twice_is_taken(self):
        at = datetime(2026, 10, 25, 2, 30, tzinfo=EndOfSummer(), fold=1)
        kind, held = holder_of(dict[str, datetime])
        self.assertEqual(held.event(kind({"at": at})).data, {"value": {"at": "2026-10-25T02:30:00+01:00"}})
        self.assertEqual(TICKETS.event(Cancelled(showId=1, at=at)).data["at"], "2026-10-25T02:30:00+01:00")

    def test_a_model_may_have_private_attributes(self):
        class Traced(BaseModel):
            show: int
            _span: object = PrivateAttr(default_factory=object)

        self.assertEqual(event_type("traced", Traced).event(Traced(show=1)).data, {"show": 1})

    def test_an_annotation_in_quotes_names_the_class_of_its_own_scope(self):
        @dataclass
        class Paid:
            class Method(Enum):
                CASH = "cash"

            method: "Method"

        self.assertEqual(event_type("paid", Paid).event(Paid(Paid.Method.CASH)).data, {"method": "cash"})
        other = ModuleType("other")
        other.Seat = make_dataclass("Seat", [("place", tuple[int, str])])
        other.Row = make_dataclass("Row", [("first", "Seat")])
        other.Row.__module__ = other.Seat.__module__ = "other"
        with patch.dict(sys.modules, other=other):
            _, held = holder_of(tuple[Seat, other.Row])
        seat = {"place": [1, "a"]}
        _, row = held.decode(stored("held", {"value": [seat, {"first": seat}]})).data.value
        self.assertIs(type(row.first), other.Seat)

    def test_bad_declarations_are_named(self):
        for error, text, action in [
            (TypeError, "dataclass or a Pydantic model", lambda: event_type("t", dict)),
            (TypeError, "field of the type", lambda: holder_of(dict[int, str])),
            (TypeError, "must be known in its module", lambda: holder_of("Missing")),
            (TypeError, "tags must be a function", lambda: event_type("t", Booked, ["a"])),
            (TypeError, "tags of the type", lambda: event_type("t", Booked, lambda _: "a").event(Booked(1))),
            (TypeError, "instance of Booked, Cancelled", lambda: TICKETS.event({"show": 1})),
            (ValueError, "declared twice", lambda: TICKETS | event_type("booked", Seat)),
            (ValueError, "declared twice", lambda: TICKETS | event_type("again", Booked)),
        ]:
            self.assertRaisesRegex(error, text, action)

    def test_the_package_is_marked_for_type_checkers(self):
        # `integrations/test eventsourcing` lets mypy check `typed_program.py`.
        self.assertTrue(files("leat_events").joinpath("py.typed").is_file())
