"""Declared events across deployments: the shared scenarios, and what only Python has."""

import json
import logging
import pickle
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass, is_dataclass, replace
from functools import partial
from pathlib import Path
from unittest import TestCase
from unittest.mock import patch
from uuid import uuid4

from support import WAIT_SECONDS, ClientCase, InMemory, call, everywhere, methods, on_both_clients, recorded_requests

from leat_events import Condition, Event, LeatError, Model, StoredEvent, TypedQuery, capacity, event_type

SCENARIOS = json.loads(Path(__file__).parents[2].joinpath("scenarios/events.json").read_text("utf-8"))
EXPECTATIONS = {"is", "outcome", "saw", "error", "count"}
VERSION = "client-event-version"


@dataclass
class InEuros:
    wallet: str
    euros: int


@dataclass
class InCents:
    wallet: str
    cents: int


@dataclass
class Amount:
    cents: int
    currency: str


@dataclass
class Credited:
    wallet: str
    amount: Amount


def tags_of(data):
    return [f"wallet:{data.wallet}"]


def to_cents(old):
    return {"wallet": old["wallet"], "cents": old["euros"] * 100}


def to_euros(new):
    return {"wallet": new["wallet"], "euros": new["cents"] // 100}


def to_amount(old):
    old["amount"] = {"cents": old.pop("cents"), "currency": "EUR"}
    return old


V1 = event_type("deposited", InEuros, tags_of)
V2 = event_type("deposited", InCents, tags_of, version=2, upcast={1: to_cents})
V3 = event_type(
    "credited", Credited, tags_of, version=3, upcast={1: to_cents, 2: to_amount}, stored_as=["credited", "deposited"]
)
RELEASES = {
    "none": None,
    "v1": V1,
    "v1-reads-2": event_type("deposited", InEuros, tags_of, downcast={2: to_euros}),
    "v2": V2,
    "v3": V3,
}
RENAMED = event_type("credited", InEuros, tags_of, stored_as=["deposited", "paid-in"])


def add(cents, event):
    match event.data:
        case InEuros(_, euros):
            return cents + 100 * euros
        case InCents(_, more) | Credited(_, Amount(more)):
            return cents + more


def credit(cents):
    return Credited("a", Amount(cents, "EUR"))


def stored(kind, data, **metadata):
    return StoredEvent(kind, ["wallet:a"], data, position=7, timestamp=0, metadata=metadata)


class Scenarios(ClientCase):
    def run_steps(self, steps):
        for step in steps:
            name = step["client"]
            if name not in self.clients:
                self.clients[name] = self.new_stream(events=RELEASES[name], undeclared=self.undeclared)
            expected = {field: step[field] for field in EXPECTATIONS & step.keys()}
            if step["do"] == "read" and "events" in step:
                expected["events"] = [{"metadata": {}, **event} for event in step["events"]]
            try:
                seen = getattr(self, f"do_{step['do']}")(self.clients[name], step) or {}
            except (LeatError, TypeError) as error:
                if "error" not in step:
                    raise
                seen = {"error": getattr(error, "code", "bad_argument")}
            self.assertEqual({field: seen.get(field) for field in expected}, expected, step)

    def balance_of(self, step):
        name = "credited" if step["client"] == "v3" else "deposited"
        return Model("balance", [{"types": [name], "tags": ["wallet:a"]}], 0, add, version=1)

    def do_append(self, client, step):
        client.append([Event(**event) for event in step["events"]] * step.get("times", 1))

    def do_read(self, client, step):
        def shown(event):
            data = asdict(event.data) if is_dataclass(event.data) else event.data
            return {"type": event.type, "tags": event.tags, "data": data, "metadata": event.metadata}

        return {"events": list(map(shown, client.read(step.get("query", []), as_of=step.get("asOf")).events))}

    def do_state(self, client, step):
        return {"is": client.state(self.balance_of(step), as_of=step.get("asOf"))}

    def do_erase(self, client, step):
        return {"count": client.erase(step["query"]).events}

    def do_decide(self, client, step):
        saw = []

        def decision(cents):
            saw.append(cents)
            if len(saw) == 1:
                with ThreadPoolExecutor(1) as other:
                    other.submit(self.run_steps, step.get("meanwhile", [])).result(WAIT_SECONDS)
            return [Event(**event) for event in step["events"]]

        appended = client.decide(self.balance_of(step), decision, command_id=step.get("commandId"))
        return {"saw": saw, "outcome": "repeat" if appended.is_repeat else "stored"}


def add_test(scenario):
    def test(self):
        self.clients = {}
        self.undeclared = scenario.get("undeclared")
        self.run_steps(scenario["steps"])

    setattr(Scenarios, "test_" + scenario["name"].replace(" ", "_"), test)


for scenario in SCENARIOS:
    if "python" not in scenario.get("except", []):
        add_test(scenario)
everywhere(Scenarios)


@on_both_clients
class Clients(InMemory, ClientCase):
    def setUp(self):
        super().setUp()
        self.log = self.enterContext(patch.object(logging.getLogger("leat_events"), "handle"))

    def warnings(self):
        return [logged.args[0].getMessage() for logged in self.log.call_args_list]

    def handler_of(self, events, reaction, method="wsgi_handler"):
        stream = self.new_stream(events=events)
        return getattr(getattr(stream, "client", stream), method)({"mails": reaction})

    def test_queries_and_events_of_the_types_have_versions_and_names_without_the_option(self):
        balance = Model("balance", V3.query("wallet:a"), 0, add, version=1)
        self.stream.decide(
            Model("balance", V1.query(), 0, add, version=1), lambda _: [V1.event(InEuros("a", 1))], command_id="c"
        )
        self.assertTrue(self.stream.decide(balance, lambda _: [V3.event(credit(100))], command_id="c").is_repeat)
        self.stream.append([replace(V3.event(credit(7)), metadata={"by": "ann"})])
        self.assertEqual(self.stream.last().metadata, {"by": "ann", VERSION: "3"})
        self.assertEqual(self.stream.state(balance), 107)
        self.assertEqual(self.stream.read(V3.query()).events[0].tags, ["wallet:a", "command:c"])
        by_hand = TypedQuery([{"types": ["credited"]}], V3.decode)
        self.assertEqual([event.data for event in self.stream.read(by_hand).events], [credit(100), credit(7)])

    def test_a_warm_command_takes_two_requests_and_its_id_is_a_field(self):
        bank = self.new_stream(events=V2)
        balance = Model("balance", V2.query(), 0, add, version=1)
        bank.decide(balance, lambda _: [Event("deposited", data=InCents("a", 1))], command_id="c")
        first = bank.last()
        self.assertEqual((first.tags, first.command_id, first.metadata), (["wallet:a"], "c", {}))
        with recorded_requests() as requests:
            bank.decide(balance, lambda _: [replace(first, id=None)])
        self.assertEqual((methods(requests), bank.state(balance)), (["GET", "POST"], 2))

    def test_a_query_of_several_items_has_instances(self):
        other = event_type("counted", Amount)
        self.stream.append([V2.event(InCents(wallet, 1)) for wallet in "abc"] + [other.event(Amount(1, "EUR"))])
        events = self.stream.read(V2.query("wallet:a") | V2.query("wallet:c") | other.query()).events
        self.assertEqual([event.data for event in events], [InCents("a", 1), InCents("c", 1), Amount(1, "EUR")])

    def test_every_query_has_all_stored_names_in_one_item(self):
        bank = self.new_stream(events=RENAMED)
        item, names = {"types": ["credited"]}, {"types": ["deposited", "paid-in"]}
        self.stream.append([Event("paid-in", ["wallet:a"], {"wallet": "a", "euros": 1})])
        self.assert_fails("condition_failed", bank.append, [RENAMED.event(InEuros("a", 1))], Condition([item]))
        with recorded_requests() as requests:
            bank.decide(capacity(item, 9), lambda _: [RENAMED.event(InEuros("a", 1))])
            bank.decide(Model("m", [], 0, add, conflicts=[item]), lambda _: [Event("credited", data=InEuros("a", 1))])
            bank.subscribe("mails", queue="jobs", query=[item])
            bank.link([item])
        counted, narrowed, subscription, link = [request.body for request in requests if request.body]
        self.assertEqual(counted["condition"]["fail_if_events_match"], [names | {"tolerate": 7}])
        self.assertEqual(
            [narrowed["condition"]["fail_if_events_match"], subscription["query"], link["query"]], [[names]] * 3
        )
        self.assertEqual([event.type for event in self.stream.read().events], ["paid-in", "deposited", "deposited"])
        self.assertEqual(bank.erase([item], dry_run=True).types, {"credited": 3})
        bank.erase([item], confirm_all=True)
        erased = self.new_stream(events=RENAMED, erased="deliver").last(RENAMED.query())
        self.assertEqual((erased.type, erased.data), ("credited", None))

    def test_no_event_passes_for_another_type(self):
        bank = self.new_stream(events=RENAMED)
        self.assertRaisesRegex(TypeError, "is a stored name", bank.append, [Event("paid-in", data=InEuros("a", 1))])
        self.assertRaisesRegex(TypeError, "in another way", bank.append, [V2.event(InCents("a", 1))])
        self.assertRaisesRegex(TypeError, "in another way", bank.read, V2.query())
        self.stream.append([Event("credited", data={"wallet": "a", "euros": 1})])
        self.assert_fails("bad_event", bank.read)

    def test_a_corrected_upcaster_folds_again(self):
        self.stream.append([V1.event(InEuros("a", 1))] * 12)
        for factor in [1, 100]:
            upcast = {1: lambda old, factor=factor: {"wallet": "a", "cents": factor * old["euros"]}}
            events = event_type("deposited", InCents, version=2, upcast=upcast)
            for options, query in [({}, events.query()), ({"events": events}, [{"tags": ["wallet:a"]}])]:
                self.assertEqual(
                    self.new_stream(**options).state(Model("balance", query, 0, add, version=1)), 12 * factor
                )

    def test_a_type_that_a_query_cannot_match_costs_no_fold(self):
        self.stream.append([V2.event(InCents("a", 1))] * 12)
        balance = Model("balance", [V2.item()], 0, add, version=1)
        self.new_stream(events=V2).state(balance)
        with recorded_requests() as requests:
            self.new_stream(events=V2 | event_type("counted", Amount)).state(balance)
        self.assertEqual(methods(requests), ["GET"])

    def test_a_tag_that_older_events_lack_is_named_once_and_is_no_other_command(self):
        untagged, tagged = event_type("deposited", InEuros), event_type("deposited", InEuros, tags_of)

        def deposit(events, *tags):
            decision = lambda _: [events.event(InEuros("a", 1), tags)]
            return self.stream.decide(Model("balance", events.query(), 0, add, version=1), decision, command_id="c")

        deposit(untagged)
        self.assertTrue(deposit(tagged).is_repeat)
        self.assert_fails("id_in_use", deposit, tagged, "till:1")
        self.stream.state(Model("balance", tagged.query(), 0, add, version=1))
        self.stream.read(tagged.query())
        self.assertEqual(["lacks a tag" in text for text in self.warnings()], [True])

    def test_a_command_with_fewer_tags_is_no_repeat_if_its_type_gives_none(self):
        events = event_type("deposited", InEuros)

        def deposit(*tags):
            decision = lambda _: [events.event(InEuros("a", 1), tags)]
            return self.stream.decide(Model("balance", events.query(), 0, add, version=1), decision, command_id="c")

        deposit("till:1", "till:2")
        self.assertTrue(deposit("till:2", "till:1").is_repeat)
        self.assert_fails("id_in_use", deposit, "till:1")

    def test_a_command_for_another_entity_is_no_repeat_of_an_erased_event(self):
        events = event_type("deposited", InEuros, lambda data: [f"wallet:{data.wallet}"])
        model = Model("none", events.query("wallet:nobody"), 0, add)

        def deposit(wallet):
            return self.stream.decide(model, lambda _: [events.event(InEuros(wallet, 1))], command_id="c")

        deposit("a")
        self.stream.erase([{"tags": ["wallet:a"]}])
        self.assertTrue(deposit("a").is_repeat)
        self.assert_fails("id_in_use", deposit, "b")

    def test_an_id_in_another_stored_form_does_not_advise_another_id(self):
        self.stream.append([V1.event(InEuros("a", 1), id="x")])
        error = self.assert_fails("id_in_use", self.stream.append, [V2.event(InCents("a", 100), id="x")])
        self.assertEqual((error.position, "must keep its id" in str(error)), (0, True))

    def test_a_reaction_gets_instances_and_waits_at_an_unknown_version(self):
        seen = []

        def react(event, _):
            seen.append(event.data)

        self.stream.subscribe("mails", url="https://shop.example/")
        self.stream.append([V1.event(InEuros("a", 1)), V2.event(InCents("a", 2))])
        self.assertRaisesRegex(RuntimeError, "503.*version 2", self.store.deliver, "mails", self.handler_of(V1, react))
        self.store.deliver("mails", self.handler_of(V3, react))
        self.assertEqual((seen, self.store.parked("mails")), ([InEuros("a", 1), credit(2)], []))
        self.stream.append([Event("deposited", data={"wallet": "a"})])
        self.assertRaisesRegex(RuntimeError, "500.*KeyError", self.store.deliver, "mails", self.handler_of(V3, react))

    def test_a_received_message_has_instances(self):
        bank = self.new_stream(events=V3)
        messages = []
        bank.subscribe("mails", queue="jobs", query=V3.query())
        self.stream.append([V1.event(InEuros("a", 1))])
        self.store.deliver("mails", messages.append)
        self.assertEqual(bank.receive_sqs(messages[0], subscription="mails").events, bank.read().events)

    def test_an_annotation_that_promises_instances_in_vain_is_named(self):
        def react(event: "StoredEvent[InCents | InEuros]", _):
            pass

        def apply(cents: int, event: StoredEvent[InCents]) -> int:
            return cents

        self.handler_of(V2 | event_type("earlier", InEuros), react)
        self.stream.state(Model("balance", V2.query(), 0, apply))
        self.assertEqual(self.warnings(), [])
        self.handler_of(None, react, "sqs_handler")
        self.stream.state(Model("balance", [V2.item()], 0, apply))
        self.assertEqual(["StoredEvent[InCents], but gets a dict" in text for text in self.warnings()], [True] * 2)
        self.assertRaisesRegex(TypeError, r"StoredEvent\[InEuros\]", self.handler_of, V2, react)
        self.assertRaisesRegex(TypeError, "gets a dict", self.new_stream(events=V1).state, Model("m", [], 0, apply))

    def test_a_subscription_for_the_former_name_is_told_of_the_new_one(self):
        self.stream.subscribe("mails", queue="jobs", query=V2.query())
        error = self.assert_fails("other_subscription", self.stream.subscribe, "mails", queue="jobs", query=V3.query())
        self.assertRegex(str(error), "needs all these names.*change_query=True")


class Tokens(ClientCase):
    def test_a_token_for_the_former_name_is_told_of_the_new_one(self):
        scope = {"basins": {"exact": self.basin}, "streams": {"exact": "shop"}, "ops": ["read", "append"]}
        scope |= {"erase": True, "only_events": [{"types": ["deposited"]}]}
        token = call("POST", "access-tokens", {"id": uuid4().hex, "scope": scope})["access_token"]
        bank = self.new_stream(token=token, events=V3)
        query = [{"types": ["credited"]}]
        erase = partial(bank.erase, confirm_all=True)
        for action, argument in [(bank.read, query), (erase, query), (bank.append, [V3.event(credit(1))])]:
            self.assertIn("needs all these names", str(self.assert_fails("permission_denied", action, argument)))


class Declarations(TestCase):
    def test_wrong_versions_and_names_are_refused(self):
        async def later(data):
            return data

        for error, text, options in [
            (ValueError, "at least 1", {"version": 0}),
            (ValueError, "at least 1", {"version": "2"}),
            (ValueError, "below 3", {"version": 3, "upcast": {1: to_cents}}),
            (ValueError, "below 1", {"upcast": {0: to_cents}}),
            (ValueError, "above 1", {"downcast": {3: to_euros}}),
            (TypeError, "function for each version", {"version": 2, "upcast": to_cents}),
            (TypeError, "asynchronous", {"version": 2, "upcast": {1: later}}),
            (TypeError, "list of strings", {"stored_as": "deposited"}),
            (ValueError, "at least one name", {"stored_as": []}),
        ]:
            self.assertRaisesRegex(error, text, event_type, "t", InCents, **options)
        self.assertRaisesRegex(ValueError, "'deposited' is declared twice", lambda: V2 | V3)

    def test_a_version_before_the_first_upcaster_is_unknown(self):
        events = event_type("credited", Credited, version=3, upcast={2: to_amount})
        with self.assertRaisesRegex(LeatError, "position 7 has version 1 of 'credited'") as raised:
            events.decode(stored("credited", {}))
        self.assertEqual(raised.exception.code, "unknown_version")

    def test_an_upcaster_cannot_change_the_stored_event_or_lose_its_result(self):
        event = stored("deposited", {"wallet": "a", "cents": 1}, **{VERSION: "2"})
        self.assertEqual([V3.decode(event).data, V3.decode(V3.decode(event)).data], [credit(1)] * 2)
        forgetful = event_type("deposited", InCents, version=2, upcast={1: lambda old: None})
        self.assertRaisesRegex(LeatError, "returned None", forgetful.decode, stored("deposited", {}))
        hasty = event_type("deposited", InCents, version=2, upcast={1: lambda old: InCents("a", 1)})
        self.assertRaisesRegex(LeatError, "InCents instead of its JSON", hasty.decode, stored("deposited", {}))

    def test_a_reference_of_a_feed_gets_only_its_name(self):
        event = RENAMED.decode(stored("paid-in", None, **{"leat-type": "reference"}))
        self.assertEqual((event.type, event.data), ("credited", None))

    def test_a_new_event_is_a_plain_value(self):
        event = event_type("deposited", InEuros, lambda _: ["a"]).event(InEuros("a", 1))
        self.assertEqual(
            [event, pickle.loads(pickle.dumps(event))], [Event("deposited", ["a"], asdict(InEuros("a", 1)))] * 2
        )
