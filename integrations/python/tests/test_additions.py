"""Changes that raise no version: a further field, type or tag, a default, and an erasure. Also mistakes with times."""

import logging
import time
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, timedelta
from enum import Enum
from functools import partial
from importlib import import_module
from itertools import product
from math import isnan
from random import Random
from typing import Any
from unittest.mock import patch
from uuid import UUID, uuid4

from pydantic import AliasChoices, BaseModel, Field, model_validator
from support import ClientCase, InMemory

from leat_events import Event, Model, event_type
from leat_events.sqlite import view


@dataclass
class Paid:
    cents: int = 0


class Refunded(Paid):
    pass


@dataclass
class Line:
    id: UUID = field(default_factory=uuid4)


@dataclass
class Lent:
    lines: list[Line] = field(default_factory=list)
    day: date = field(default_factory=date.today)
    note: str | None = None


class Returned(BaseModel):
    lines: list[Line] = []
    on: date = Field(default_factory=date.today, alias="day")
    note: str | None = None


class Validated(BaseModel):
    day: date | None = None

    @model_validator(mode="after")
    def fill(self):
        self.day = self.day or date.today()
        return self


PAID = event_type("paid", Paid)
REFUNDED = event_type("refunded", Refunded)
COUNT = Model("count", [], 0, lambda count, _: count + 1, version=1)
LAST_TAGS = view(
    "tags",
    version=1,
    query=[{"tags": ["a"]}],
    schema="CREATE TABLE tags (tag TEXT)",
    apply=lambda db, event: db.execute("INSERT INTO tags VALUES (?)", event.tags[-1:]),
    erase=lambda db, event: db.execute("DELETE FROM tags WHERE tag = ?", event.tags[-1:]),
    bad_events="set-aside",
)


def rows(db):
    return [tag for (tag,) in db.execute("SELECT tag FROM tags ORDER BY 1")]


class WarningCase(ClientCase):
    def setUp(self):
        super().setUp()
        self.log = self.enterContext(patch.object(logging.getLogger("leat_events"), "handle"))

    def assert_warnings(self, *patterns):
        """Checks those since its last call."""
        messages = [logged.args[0].getMessage() for logged in self.log.call_args_list]
        self.log.reset_mock()
        self.assertEqual(len(messages), len(patterns), messages)
        for message, pattern in zip(messages, patterns, strict=True):
            self.assertRegex(message, pattern)


class Erasures(WarningCase):
    def test_an_event_has_the_same_tags_and_command_before_and_after_its_erasure(self):
        bank = self.new_stream(events=PAID, erased="deliver")
        expected = [(["a", "b"], "c1"), (["a", "command:halt"], "c2"), (["a", "command:reboot"], None)]
        for tags, command_id in expected:
            bank.decide(COUNT, lambda _, tags=tags: [Event("paid", tags)], command_id=command_id)
        self.assertEqual([(event.tags, event.command_id) for event in bank.read().events], expected)
        self.assertEqual(bank.select(LAST_TAGS, rows), ["b", "command:halt", "command:reboot"])
        bank.erase([{"tags": ["a"]}])
        self.assertEqual([(event.tags, event.command_id) for event in bank.read().events], expected)
        self.assertEqual(bank.select(LAST_TAGS, rows), [])
        self.assert_warnings()

    def test_a_last_tag_of_another_writer_that_an_erasure_would_hide_is_shown_with_a_warning(self):
        self.stream.append([Event("paid", ["a", "command:halt"])])
        self.assertEqual(self.new_stream(events=PAID).last().tags, ["a", "command:halt"])
        self.assert_warnings("Once it is erased")

    def test_the_copied_tags_of_an_erased_undeclared_event_tie_nothing_to_its_command(self):
        shop = self.new_stream(erased="deliver")
        shop.append([Event("joined", ["a", "command:gone"], metadata={"client-tag": "command:gone"})])
        shop.erase([{"tags": ["a"]}])
        tags = shop.last().tags
        shop.append([Event("left", tags), Event("sent", ["a", "command:gone"])])
        self.assertEqual([event.tags for event in shop.read([{"tags": tags}]).events], [tags, ["a"], tags])
        self.assertEqual(shop.state(Model("count", [{"tags": tags}], 0, COUNT.apply, version=1)), 3)

    def test_an_erasure_gets_the_stored_names_although_only_one_of_its_items_needs_them(self):
        bank = self.new_stream(events=PAID | event_type("refunded", Refunded, stored_as=["repaid"]))
        bank.append([Event("paid", ["a"]), Event("refunded")])
        self.assertEqual(bank.erase([{"tags": ["a"]}, {"types": ["refunded"]}], confirm_all=True).events, 2)


class Additions(InMemory, WarningCase):
    def test_the_downcasters_of_a_type_count_in_any_item_of_a_query(self):
        self.stream.append([Event("refunded", metadata={"client-event-version": "2"})] * 12)
        total = Model(
            "total", [PAID.item(), REFUNDED.item()], 0, lambda cents, event: cents + event.data.cents, version=1
        )
        for downcast, cents in [(lambda _: {"cents": 1}, 12), (lambda _: {"cents": 2}, 24)]:
            events = PAID | event_type("refunded", Refunded, downcast={2: downcast})
            self.assertEqual(self.new_stream(events=events).state(total), cents)

    def test_a_refund_is_no_repeat_of_a_payment_with_the_same_data(self):
        bank = self.new_stream(events=PAID | REFUNDED)
        bank.decide(COUNT, lambda _: [PAID.event(Paid(5))], command_id="c")
        self.assert_fails("id_in_use", bank.decide, COUNT, lambda _: [REFUNDED.event(Refunded(5))], command_id="c")

    def test_one_missing_tag_among_several_is_reported(self):
        self.stream.append([Event("paid", ["a"], metadata={"client-event-version": "1"})])
        self.new_stream(events=event_type("paid", Paid, lambda _: ["a", "b"])).read()
        self.assert_warnings("lacks a tag")

    def test_an_undeclared_type_is_an_error_unless_the_client_or_the_query_expects_it(self):
        self.stream.append([Event("refunded"), Event("closed")])
        self.stream.read()
        self.new_stream(events=PAID, undeclared="deliver").read()
        self.new_stream(events=PAID).read(REFUNDED.query())
        self.assert_warnings()
        error = self.assert_fails("unknown_version", self.new_stream(events=PAID).read)
        self.assertRegex(str(error), "position 0 has the type 'refunded'.*undeclared=")
        self.assertRaisesRegex(ValueError, "undeclared must be", self.new_stream, events=PAID, undeclared="skip")
        self.assertRaisesRegex(TypeError, "needs the option events", self.new_stream, undeclared="error")

    def test_a_client_stops_at_an_undeclared_type_which_then_waits_for_the_next_release(self):
        former = self.new_stream(events=PAID)
        later = self.new_stream(events=PAID | REFUNDED, undeclared="error")
        self.assertRaisesRegex(TypeError, "does not declare", former.append, [Event("refunded")])
        later.subscribe("bank", url="https://shop.example/", query=REFUNDED.query())
        later.append([Event("paid")] * 12 + [Event("refunded", ["a"])])
        self.assertEqual(self.new_stream(events=PAID, undeclared="deliver").state(COUNT), 13)
        self.assert_fails("unknown_version", former.read)
        self.assert_fails("unknown_version", former.state, COUNT)
        self.assert_fails("unknown_version", former.select, LAST_TAGS, rows)
        seen = []
        reactions = {"bank": lambda event, _: seen.append(event.type)}
        self.assertRaisesRegex(RuntimeError, "503", self.store.deliver, "bank", former.wsgi_handler(reactions))
        self.store.deliver("bank", later.wsgi_handler(reactions))
        self.assertEqual((seen, self.store.parked("bank")), (["refunded"], []))
        later.erase([{"tags": ["a"]}])
        self.assert_fails("unknown_version", former.select, LAST_TAGS, rows)

    def test_computed_defaults_of_a_dict_are_stored_and_its_command_can_be_repeated(self):
        tools = self.new_stream(events=event_type("lent", Lent) | event_type("returned", Returned))

        def decide(name, lines):
            return tools.decide(COUNT, lambda _: [Event(name, data={"lines": lines})], command_id=name)

        for name in ["lent", "returned"]:
            decide(name, [{}])
            self.assertEqual(self.stream.last().data.keys(), {"lines", "day"})
            self.assertEqual(tools.last(), tools.last())
            self.assertTrue(decide(name, [{}]).is_repeat)
            self.assert_fails("id_in_use", decide, name, [{}, {}])
        self.assert_warnings()

    def test_a_computed_value_that_cannot_be_stored_is_refused(self):
        @dataclass
        class Stamped:
            id: UUID = field(default_factory=uuid4, init=False)

        tools = self.new_stream(events=event_type("stamped", Stamped))
        self.assertRaisesRegex(TypeError, "or the time .* data.id", tools.append, [Event("stamped")])

    def test_a_missing_field_whose_factory_gives_equal_values_is_reported_once(self):
        @dataclass
        class Price:
            currency: str = field(default_factory=lambda: "EUR")
            since: date = field(default_factory=lambda: date(2020, 1, 1))

        @dataclass
        class Priced:
            price: Price

        self.stream.append([Event("priced", data={"price": {}})] * 2)
        for kind in [Price, Priced]:
            self.assertEqual(len(self.new_stream(events=event_type("priced", kind)).read().events), 2)
            self.assert_warnings("each read can get another value")

    def test_a_missing_field_that_gets_the_day_fails_each_read(self):
        def this_year():
            return datetime.now(UTC).year

        factories = [date.today, this_year, lambda: str(this_year()), lambda: date.today().isoformat()]
        factories += [partial(time.strftime, "%Y"), lambda: time.gmtime().tm_year]
        module = import_module("datetime")
        factories += [lambda: module.datetime.today().year]
        kinds = [make_dataclass("Dated", [("day", Any, field(default_factory=one))]) for one in factories]
        self.stream.append([Event("lent", data={})])
        for kind in [*kinds, Lent, Returned]:
            error = self.assert_fails("bad_event", self.stream.read, event_type("lent", kind).query())
            self.assertRegex(str(error), r"position 0 gets .* the time .* in data\.(day|on),.*constant default")
        self.assert_warnings()

    def test_a_class_that_checks_a_day_may_compute_another_from_it(self):
        @dataclass
        class Loan:
            start: date
            due: date | None = None

            def __post_init__(self):
                if self.start > date.today():
                    raise ValueError("A loan cannot start in the future")
                self.due = self.due or self.start + timedelta(days=30)

        self.stream.append([Event("loan", data={"start": "2020-01-01"})])
        self.assertEqual(self.stream.last(event_type("loan", Loan).query()).data.due, date(2020, 1, 31))
        self.assert_warnings("data.due.*each read can get another value")

    def test_a_missing_field_of_any_type_is_reported_if_a_hook_with_a_clock_fills_it(self):
        def postdated(fill):
            def post_init(self):
                self.day = self.day or fill()

            return make_dataclass("Postdated", [("day", Any, None)], namespace={"__post_init__": post_init})

        fills = [date.today, lambda: date.today().isoformat(), lambda: date.today().year, lambda: [date.today()]]
        self.stream.append([Event("lent", data={})] * 2)
        for kind in [*map(postdated, fills), Validated]:
            self.assertEqual(len(self.stream.read(event_type("lent", kind).query()).events), 2)
            self.assert_warnings("data.day.*each read can get another value")
        self.stream.read(event_type("lent", postdated(lambda: date(2020, 1, 1))).query())
        self.assert_warnings()

    def test_a_factory_that_only_uses_the_name_of_a_clock_is_not_refused(self):
        speed = Enum("Speed", ["today", "later"])
        kind = make_dataclass("Sent", [("speeds", list[speed], field(default_factory=lambda: [speed.today]))])
        self.stream.append([Event("sent", data={})])
        self.assertEqual(self.stream.last(event_type("sent", kind).query()).data.speeds, [speed.today])
        self.assert_warnings("data.speeds.*each read can get another value")

    def test_a_factory_may_use_the_clock_for_a_check(self):
        def currency():
            if time.time() < 0:
                raise ValueError("The clock is not set")
            return "EUR"

        kind = make_dataclass("Priced", [("currency", str, field(default_factory=currency))])
        self.stream.append([Event("priced", data={})])
        self.assertEqual(self.stream.last(event_type("priced", kind).query()).data.currency, "EUR")
        self.assert_warnings("data.currency.*each read can get another value")

    def test_a_missing_field_that_gets_the_day_is_found_at_any_depth(self):
        @dataclass
        class Nested:
            one: Lent = field(default_factory=Lent)
            many: list[Returned] = field(default_factory=list)
            named: dict[str, Lent] = field(default_factory=dict)

        dated = {"day": "2026-03-31"}
        whole = {"one": dated, "many": [dated], "named": {"a": dated}}
        lacking = [{}, whole | {"one": {}}, whole | {"many": [dated, {}]}, whole | {"named": {"a": {}}}]
        nested = event_type("nested", Nested).query()
        self.stream.append([Event("nested", data=whole)])
        self.assertEqual(self.stream.last(nested).data.one.day, date(2026, 3, 31))
        for data, path in zip(lacking, ["one.day", "one.day", "many[…].on", "named[…].day"], strict=True):
            self.stream.append([Event("nested", data=data)])
            self.assertIn(f"data.{path},", str(self.assert_fails("bad_event", self.stream.last, nested)))

    def test_a_class_may_check_a_given_day_and_find_it_under_a_former_name(self):
        class Checked(BaseModel):
            day: date = Field(default_factory=date.today, validation_alias=AliasChoices("day", "on"))
            renewals: int = 0
            notes: list[str] = Field(default_factory=list)

            def model_post_init(self, _):
                assert self.day <= date.today()

        self.stream.append([Event("checked", data={"on": "2020-03-31"})])
        self.assertEqual(self.stream.last(event_type("checked", Checked).query()).data.day.year, 2020)
        self.assert_warnings()

    def test_a_day_that_cannot_be_stored_is_refused(self):
        kind = make_dataclass("Dated", [("day", date, field(default_factory=date.today, init=False))])
        tools = self.new_stream(events=event_type("dated", kind))
        for data in [None, kind()]:
            self.assertRaisesRegex(TypeError, "or the time .* data.day", tools.append, [Event("dated", data=data)])

    def test_a_state_that_is_too_large_to_save_is_reported_once_for_each_model(self):
        self.stream.append([Event("paid")] * 10)
        for size, version, expected in [(100_000, 1, 0), (110_000, None, 0), (110_000, 1, 1)]:
            large = Model("large", [], "", lambda text, _, size=size: text + "x" * size, version=version)
            for _ in range(2):
                self.assertEqual(len(self.stream.state(large)), 10 * size)
            self.assert_warnings(*["'large' has a state that is too large to be saved.*split"] * expected)

    def test_each_read_fails_if_two_loads_give_a_missing_field_different_values(self):
        whole = {"day": "2026-03-31", "lines": [{"id": str(uuid4())}]}
        many_forms = [Event("lent", data=whole | {f"other{number}": 1}) for number in range(5)]
        self.stream.append([*many_forms, Event("lent", data=whole), Event("lent", data=whole | {"lines": [{}]})])
        for kind, forms_max in product([Lent, Returned], [2, 100]):
            tools = self.new_stream(events=event_type("lent", kind))
            with patch("leat_events.events.declared_type.STEADY_FORMS_MAX", forms_max):
                for read in [tools.read, tools.read, partial(tools.state, COUNT)]:
                    error = self.assert_fails("bad_event", read)
                    self.assertRegex(str(error), r"position 6 gets a random value.*data.lines.*\.id.*constant default")
        self.assert_warnings()

    def test_a_coarse_clock_fails_the_read_in_which_it_moves_between_two_loads(self):
        @dataclass
        class Stamped:
            at: int = field(default_factory=partial(next, iter([1, 1, 1, 2])))

        self.stream.append([Event("stamped", data={})] * 2)
        self.assertEqual(
            self.assert_fails("bad_event", self.stream.read, event_type("stamped", Stamped).query()).position, 1
        )
        self.assert_warnings("each read can get another value")

    def test_a_value_that_equals_no_copy_of_itself_does_not_fail_a_read(self):
        class Measured(BaseModel):
            value: float
            guard: Any = Field(default_factory=object)

        self.stream.append([Event("measured", data={"value": "NaN"})])
        self.assertTrue(isnan(self.stream.last(event_type("measured", Measured).query()).data.value))

    def test_an_upcast_can_fill_a_missing_field_that_would_vary(self):
        self.stream.append([Event("line", data={})])
        lines = event_type("line", Line, version=2, upcast={1: lambda old: {"id": str(UUID(int=0)), **old}})
        self.assertEqual(self.stream.last(lines.query()).data, Line(UUID(int=0)))

    def test_models_that_differ_only_in_an_object_without_visible_content_are_reported(self):
        def model(name, dice):
            return Model(name, [], 0, lambda total, _: total + dice.randrange(6))

        one, other = Random(10), Random(80)
        for name, dice in [("one", one), ("one", one), ("other", other)]:
            self.stream.state(model(name, dice))
        self.assert_warnings()
        self.stream.state(model("one", other))
        self.assert_warnings("'one' share a state.*Random")

    def test_a_time_in_another_unit_or_place_is_refused_or_reported(self):
        now = datetime(2026, 3, 31, tzinfo=UTC)
        seconds = int(now.timestamp())
        self.assertRaises(TypeError, self.stream.state, COUNT, now)
        self.assertRaisesRegex(TypeError, "as_of", self.stream.read, before=now)
        self.assert_fails("beyond_end", self.stream.state, COUNT, as_of=seconds)
        self.stream.read(as_of=now, before=7)
        self.assert_warnings()
        self.stream.state(COUNT, as_of=datetime.fromtimestamp(seconds / 1_000, UTC))
        self.stream.read(before=seconds)
        self.new_stream().read(before=1_000 * seconds)
        self.assert_warnings("1970", "looks like a time", "looks like a time")
