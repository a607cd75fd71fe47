"""Releases that differ in one small change take turns on a stream, with queries of several items.

Each must get what it would compute alone from the events, whatever the others have saved. LEAT_TEST_SEEDS=100-200 runs
other seeds.
"""

import logging
import math
import os
from dataclasses import dataclass, replace
from functools import cache, reduce
from operator import or_
from random import Random
from typing import Literal
from unittest import TestCase
from unittest.mock import patch

from leat_events import Event, EventStream, LeatError, MemoryStore, Model, event_type

STEPS = 60
TYPES = ["credited", "debited", "refunded"]
CHANGES = ["field", "choice", "tag", "version", "downcast"]
CARDS = ["card:1", "card:2"]
NOTHING = Model("nothing", [{"types": ["credited"], "tags": ["nothing"]}], 0, lambda count, _: count)


@dataclass
class Fact:
    """An event as its writer has meant it."""

    type: str
    tags: list[str]
    data: dict | None
    version: int
    command_id: str | None


@cache
def class_of(name, has_field, has_choice):
    """Each name gets a class of its own."""

    @dataclass
    class Data:
        cents: int
        kind: Literal["cash", "voucher"] if has_choice else Literal["cash"]
        if has_field:
            note: str | None = None

    return Data


def line_of(event):
    return [event.type, event.tags, event.command_id, event.data and vars(event.data)]


def outcome_of(call):
    try:
        return call()
    except LeatError as error:
        return error.code


class World:
    def __init__(self, case, seed):
        self.case = case
        self.random = Random(seed)
        self.store = MemoryStore()
        self.facts = []
        # What the running release has, such as ("field", "debited").
        self.changes = set()
        self.deploy("refunds")
        self.client.set_up()

    def run(self):
        choice = self.random.choice
        # A state is saved only if it has enough events, so each type keeps some in both versions.
        for name in TYPES * 2:
            self.deploy(("version", name))
            for card in CARDS * 2:
                self.write(name, [card], {"cents": 5, "kind": "cash"}, None)
        for step in range(STEPS):
            query = [self.item() for _ in range(choice([2, 3]))]
            self.command(step)
            self.compare(query)
            is_of_types = "refunds" not in self.changes or self.random.random() < 0.1
            self.deploy("refunds" if is_of_types else (choice(CHANGES), choice(TYPES)))
            self.compare(query)
            if self.random.random() < 0.2:
                self.erase(query)

    def deploy(self, change):
        """Makes a change, or rolls it back."""
        self.changes ^= {change}
        self.types = [name for name in TYPES if name != "refunded" or "refunds" in self.changes]
        events = reduce(or_, map(self.declare, self.types))
        self.client = EventStream(self.store, "unit-tests", "bank", events=events, undeclared="error", erased="deliver")

    def declare(self, name):
        tags = self.tags_of(name)
        rounded = self.rounding_of(name)
        if ("version", name) in self.changes:
            options = {"version": 2, "upcast": {1: lambda data: data | {"cents": 10 * data["cents"]}}}
        else:
            options = {"downcast": {2: lambda data: data | {"cents": rounded(data["cents"] / 10)}}}
        stored_as = ["charged" if name == "debited" else name]
        return event_type(name, self.class_of(name), lambda _: tags, stored_as=stored_as, **options)

    def command(self, step):
        name = self.random.choice(self.types)
        is_voucher = ("choice", name) in self.changes and self.random.random() < 0.1
        data = {"cents": self.random.randrange(99), "kind": "voucher" if is_voucher else "cash"}
        if ("field", name) in self.changes:
            data["note"] = f"note {step}"
        tags = [self.random.choice(CARDS), "erasable", *self.random.choice([[], [], ["command:block"]])]
        command_id = self.random.choice([f"c{step}", None])
        self.write(name, tags, data, command_id)
        if command_id and not is_voucher:
            again = self.random.choice(self.types)
            outcome = outcome_of(lambda: self.decide(Event(again, tags, data), command_id).is_repeat)
            self.case.assertEqual(outcome, True if again == name else "id_in_use")

    def write(self, name, tags, data, command_id):
        self.decide(Event(name, tags, data), command_id)
        version = 2 if ("version", name) in self.changes else 1
        self.facts.append(Fact(name, self.tags_of(name) + tags, data, version, command_id))

    def decide(self, event, command_id):
        return self.client.decide(NOTHING, lambda _: [event], command_id=command_id)

    def erase(self, items):
        query = [item | {"tags": [*item.get("tags", []), "erasable"]} for item in items]
        victims = [fact for fact in self.matching(query) if fact.data]
        self.case.assertEqual(self.client.erase(query).events, len(victims))
        for victim in victims:
            victim.data = None

    def compare(self, query):
        facts = self.matching(query)
        failure = next(filter(None, map(self.failure_at, facts)), None)
        expected = failure or [line_of(replace(fact, data=fact.data and self.data_of(fact))) for fact in facts]
        journal = Model("journal", query, [], lambda lines, event: [*lines, line_of(event)], version=1)
        self.case.assertEqual(outcome_of(lambda: list(map(line_of, self.client.read(query).events))), expected)
        self.case.assertEqual(outcome_of(lambda: self.client.state(journal)), expected)

    def failure_at(self, fact):
        if fact.type not in self.types:
            return "unknown_version"
        is_voucher = fact.data and fact.data["kind"] == "voucher"
        return "bad_event" if is_voucher and ("choice", fact.type) not in self.changes else None

    def data_of(self, fact):
        """The data that the running release must see."""
        tenfold = fact.data["cents"] * (1 if fact.version == 2 else 10)
        cents = tenfold if ("version", fact.type) in self.changes else self.rounding_of(fact.type)(tenfold / 10)
        notes = [fact.data.get("note")] if ("field", fact.type) in self.changes else []
        return self.class_of(fact.type)(cents, fact.data["kind"], *notes)

    def matching(self, query):
        def matches(fact, item):
            return fact.type in item.get("types", TYPES) and set(item.get("tags", [])) <= set(fact.tags)

        return [fact for fact in self.facts if any(matches(fact, item) for item in query)]

    def item(self):
        types = {"types": [self.random.choice(TYPES)]}
        tags = {"tags": [self.random.choice([*CARDS, "audited"])]}
        return self.random.choice([types, types | tags, tags])

    def class_of(self, name):
        return class_of(name, ("field", name) in self.changes, ("choice", name) in self.changes)

    def rounding_of(self, name):
        return math.ceil if ("downcast", name) in self.changes else math.floor

    def tags_of(self, name):
        return ["bank", "audited"] if ("tag", name) in self.changes else ["bank"]


class Deployments(TestCase):
    def test_each_of_many_releases_gets_the_results_of_its_own_declarations(self):
        self.enterContext(patch.object(logging.getLogger("leat_events"), "handle"))
        first, _, last = os.environ.get("LEAT_TEST_SEEDS", "1-3").partition("-")
        for seed in range(int(first), int(last or first) + 1):
            with self.subTest(seed=seed):
                World(self, seed).run()
