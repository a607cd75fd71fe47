"""Runs the scenarios for feeds that all clients share. Their README explains the fields."""

import json
from datetime import timedelta
from pathlib import Path
from typing import Any

from support import FeedCase, InMemory, OnLoop, add_variant, everywhere, recorded_warnings, unwrapped

from leat_events import Event, EventStream, LeatError, Model, StoredEvent

Json = dict[str, Any]

SCENARIOS = json.loads((Path(__file__).parents[2] / "scenarios/feeds.json").read_text("utf-8"))
EXPECTATIONS = {"copies", "is", "outcome", "erased", "metadata", "error"}
PAID = [{"types": ["paid"]}]
TOTAL = Model("total", PAID, 0, lambda total, event: total + (event.data or 0), version=1)


class Player(FeedCase):
    def play(self, scenario: Json) -> None:
        for step in scenario["steps"]:
            with recorded_warnings() as warnings:
                try:
                    seen = getattr(self, f"do_{step['do']}")(self.feed.for_stream(step["stream"]), step) or {}
                except LeatError as error:
                    if "error" not in step:
                        raise
                    seen = {"error": error.code}
            for field in EXPECTATIONS & step.keys():
                self.assertEqual(seen.get(field), step[field], step)
            if "warns" in step:
                self.assert_warnings(warnings, *step["warns"])

    def event_of(self, description: Json) -> Event:
        fields = dict(description)
        if "dueInMs" in fields:
            fields["due_at"] = self.store.now() + timedelta(milliseconds=fields.pop("dueInMs"))
        return Event(**fields)

    def describe(self, copy: StoredEvent) -> Json:
        original = self.feed.for_stream(copy.stream).last(as_of=copy.stream_position)
        self.assertEqual((original.timestamp, original.stream_position), (copy.timestamp, None))
        return {"stream": copy.stream, "streamPosition": copy.stream_position, "data": copy.data}

    def do_setUp(self, client: EventStream, _: Json) -> None:
        client.set_up()

    def do_append(self, client: EventStream, step: Json) -> None:
        client.append(list(map(self.event_of, step["events"])))

    def do_read(self, client: EventStream, _: Json) -> Json:
        return {"copies": list(map(self.describe, client.read(PAID).events))}

    def do_state(self, client: EventStream, _: Json) -> Json:
        return {"is": client.state(TOTAL)}

    def do_decide(self, client: EventStream, step: Json) -> Json:
        events = list(map(self.event_of, step["events"]))
        appended = client.decide(TOTAL, lambda _: events, command_id=step["commandId"])
        return {"outcome": "repeat" if appended.is_repeat else "stored"}

    def do_erase(self, client: EventStream, step: Json) -> Json:
        erasure = client.erase([{"tags": [step["tag"]]}], copies_only=step.get("copiesOnly", False))
        return {"erased": {"events": erasure.events, "copies": erasure.copies}}

    def do_passOn(self, client: EventStream, _: Json) -> Json:
        copy = self.feed.last(PAID)
        client.append([Event("paid", data=copy.data, metadata=copy.metadata)])
        return {"metadata": client.last(PAID).metadata}

    def do_subscribe(self, client: EventStream, step: Json) -> None:
        options = {"when": step.get("when"), "delay": step.get("delayMs", 0) / 1_000}
        client.subscribe("saga", url="https://receiver.example/", query=PAID, **options)

    def do_deliver(self, client: EventStream, step: Json) -> Json:
        copies = []
        self.store.advance(step.get("afterMs", 0) / 1_000)
        self.store.deliver("saga", unwrapped(client).lambda_handler({"saga": lambda event, _: copies.append(event)}))
        return {"copies": list(map(self.describe, copies))}


class Scenarios(Player):
    pass


class Sagas(InMemory, Player):
    pass


for each in SCENARIOS:
    case = Sagas if any(step["do"] == "subscribe" for step in each["steps"]) else Scenarios
    setattr(case, "test_" + each["name"].replace(" ", "_"), lambda self, scenario=each: self.play(scenario))
everywhere(Scenarios)
add_variant(Sagas, "Async", client=OnLoop)
