"""Commands with an input, and the requests with which commands begin."""

import json
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, NoReturn
from unittest import TestCase
from unittest.mock import patch
from uuid import UUID

from pages import reads_alone
from pydantic import BaseModel, SecretStr
from support import ClientCase, everywhere, methods, recorded_requests

from leat_events import Appended, Event, EventStream, MemoryStore, Model, event_type
from leat_events.commands.input_hash import canonical
from leat_events.http.connections import Response

VECTORS = json.loads((Path(__file__).parents[2] / "scenarios/vectors/input-hashes.json").read_text())
ORDER: dict[str, Any] = {
    "command_id": "c1",
    "command_name": "order",
    "input": {"id": str(UUID(int=1)), "number": [1, 2]},
}


@dataclass
class Ticket:
    number: list[int]
    id: UUID


class Login(BaseModel):
    password: SecretStr


def total(name: str = "total") -> Model[int]:
    return Model(name, [{"tags": ["total"]}], 0, lambda total, event: total + event.data)


def add(*numbers: int) -> list[Event]:
    return [Event("added", ["total", f"number:{number}"], number) for number in numbers]


def unreachable(*_: object) -> NoReturn:
    raise AssertionError("a repeat has called the user's code")


@everywhere
class Repeats(ClientCase):
    def test_a_repeat_with_the_same_input_needs_no_fold_and_no_decision(self) -> None:
        self.stream.decide(total(), lambda _: add(1, 2), **ORDER)
        changed = Model("changed", [{"tags": ["total"]}], 0, unreachable)
        with recorded_requests() as requests:
            repeat = self.stream.decide(changed, unreachable, **ORDER | {"input": Ticket([1, 2], UUID(int=1))})
            with reads_alone():
                self.assertEqual(self.stream.decide(changed, unreachable, **ORDER), repeat)
        self.assertEqual((repeat, repeat.is_repeat, methods(requests)), (Appended(0, 1), True, ["POST", "GET"]))

    def test_with_another_input_name_or_key_or_with_none_the_events_are_compared(self) -> None:
        self.stream.decide(total(), lambda _: add(1), **ORDER)
        self.stream.decide(total(), lambda _: add(1), command_id="c2")
        changes = [{"input": {}}, {"command_name": "refund"}, {"input_key": "secret"}, {"command_id": "c2"}]
        for options in [*(ORDER | change for change in changes), {"command_id": "c1"}, {"command_id": "c2"}]:
            self.assert_fails("id_in_use", self.stream.decide, total(), lambda _: add(2), **options)
            self.assertTrue(self.stream.decide(total(), lambda _: add(1), **options).is_repeat)

    def test_a_call_that_reads_another_entity_must_decide_the_stored_one_and_its_error_names_the_prefix(self) -> None:
        first = self.stream.decide(total(), lambda _: add(3), **ORDER)
        other = Model("other", [{"tags": ["number:4"]}], 0, unreachable)
        for decision in [lambda _: add(4), lambda _: self.fail("the decision refuses")]:
            error = self.assert_fails("id_in_use", self.stream.decide, other, decision, **ORDER)
            self.assertIn("reads another 'number:' tag", str(error))
        with self.assertNoLogs("leat_events"):
            self.assertEqual(self.stream.decide(other, lambda _: [replace(*add(3), data=4)], **ORDER), first)

    def test_a_retry_with_an_input_is_a_duplicate_in_a_release_that_tags_a_further_entity(self) -> None:
        def pay(order: int, *further: str) -> Appended:
            paid = event_type("paid", Ticket, tags=lambda ticket: [f"order:{ticket.id}", *further])
            model = Model("orders", [{"tags": ["order:any"]}], 0, unreachable)
            return self.stream.decide(model, lambda _: [paid.event(Ticket([], UUID(int=order)))], **ORDER)

        first = pay(1)
        self.assertEqual(pay(1, "order:any"), first)
        self.assert_fails("id_in_use", pay, 2, "order:any")

    def test_the_hash_counts_until_the_last_event_of_its_command_is_erased(self) -> None:
        first = self.stream.decide(total(), lambda _: add(1, 2), **ORDER)
        self.stream.erase([{"tags": ["number:1"]}])
        self.assertEqual(self.stream.decide(total(), unreachable, **ORDER), first)
        self.stream.erase([{"tags": ["number:2"]}])
        self.assert_fails("id_in_use", self.stream.decide, total(), lambda _: add(3), **ORDER)
        self.assertEqual(self.stream.decide(total(), lambda _: add(1, 2), **ORDER), first)

    def test_up_to_eight_reads_share_a_request(self) -> None:
        self.stream.append(add(1))
        with recorded_requests() as requests:
            self.stream.decide([total(f"total-{index}") for index in range(10)], lambda *totals: add(sum(totals)))
        self.assertEqual([len(request.body["reads"]) for request in requests[:-1]], [8, 2])
        self.assertEqual(self.stream.state(total()), 11)


class Inputs(TestCase):
    def open(self) -> EventStream:
        stream = EventStream(MemoryStore(), "unit-tests", "events")
        stream.set_up()
        return stream

    def test_each_event_stores_the_hash_that_all_languages_compute_and_reads_hide_it(self) -> None:
        for vector in VECTORS:
            given = json.loads(vector["input"])
            self.assertEqual(canonical([vector["name"], vector["id"], given]), vector["text"])
            if given is None:
                # In Python, this means that the command has no input.
                continue
            stream = self.open()
            options = {"command_id": vector["id"], "command_name": vector["name"], "input_key": vector.get("key", ...)}
            with recorded_requests() as requests:
                stream.decide(total(), lambda _: add(1, 2), input=given, **options)
            hashes = [event["metadata"]["client-input-hash"] for event in requests[-1].body["events"]]
            self.assertEqual(hashes, [vector["hash"]] * 2)
            self.assertEqual([event.metadata for event in stream.read().events], [{}, {}])

    def test_an_input_that_could_be_taken_for_another_one_is_refused(self) -> None:
        mistakes: dict[str, dict[str, object]] = {
            "needs a command_id": {"command_id": None},
            "needs a command_name": {"command_name": None},
            "need an input": {"input": None},
            "input_key must be": {"input_key": None},
            "Pass it as a string": {"input": 2**53},
            "a number is nan": {"input": [float("nan")]},
            "a key is no string": {"input": {1: "a"}},
            "lone surrogate": {"input": "\ud800"},
            "has no form in JSON": {"input": object()},
            "Login.password would come back changed": {"input": Login(password=SecretStr("secret"))},
        }
        for message, mistake in mistakes.items():
            with self.assertRaisesRegex(TypeError, message):
                self.open().decide(total(), unreachable, **ORDER | mistake)

    def test_reads_go_alone_after_a_failure_and_stay_so_only_if_the_route_is_refused(self) -> None:
        answer = MemoryStore.answer
        failures = [
            (Response(403, "Forbidden", {}), 1),
            (Response(404, '{"code": "not_found"}', {}), 1),
            (Response(422, '{"code": "invalid"}', {}), 2),
            (Response(502, "Bad Gateway", {}), 2),
        ]
        for failure, attempts in failures:

            def failing(
                store: MemoryStore, method: str, target: str, body: bytes, failure: Response = failure
            ) -> Response:
                return failure if "/events/query" in target else answer(store, method, target, body)

            stream = self.open()
            with patch.object(MemoryStore, "answer", failing), recorded_requests() as requests:
                for command_id in ["c1", "c2"]:
                    stream.decide(total(), lambda total: add(total + 1), command_id=command_id)
            self.assertEqual(sorted(methods(requests)), ["GET"] * 4 + ["POST"] * (attempts + 2))
            self.assertEqual(stream.state(total()), 3)
