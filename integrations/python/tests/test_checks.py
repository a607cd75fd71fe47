"""The checks of models that only Python needs, or that the shared scenarios cannot describe."""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass, field
from threading import Barrier
from unittest import TestCase
from unittest.mock import patch

from support import TOKEN, URL, WAIT_SECONDS, ClientCase, InMemory, on_both_clients, recorded_requests

from leat_events import Condition, Event, LeatError, Model, capacity
from leat_events.http.api import Api
from leat_events.models.fold import Identity

A = [{"tags": ["a"]}]
TOTAL = Model("total", A, 0, lambda total, event: total + event.data, version=1)

# Programs that define `apply`, and perhaps `initial`. `$` stands for a number on which the states depend.
PROGRAMS = [
    "apply = lambda total, event: total + $",
    "FEE = $\napply = lambda total, event: total + FEE",
    "FEES = {'a': [$]}\napply = lambda total, event: total + FEES[event.type][0]",
    "KINDS = {'a', 'b', 'c', 'd', '$'}\napply = lambda total, event: total + (event.type in KINDS)",
    "apply = lambda total, event: total + (event.type in {'a', 'b', 'c', 'd', '$'})",
    "initial = {'a', 'b', 'c', 'd', '$'}\napply = max",
    "from decimal import Decimal\nFEE = Decimal($)\napply = lambda total, event: total + int(FEE)",
    "apply = (lambda fee: lambda total, event: total + fee)($)",
    "def apply(total, event, *, fee=$): return total + fee",
    "def fee(): return $\napply = lambda total, event: total + sum(fee() for _ in event.tags)",
    "RULES = {'a': lambda: $}\napply = lambda total, event: total + RULES[event.type]()",
    "import functools\napply = functools.partial(lambda fee, total, event: total + fee, $)",
    "import functools\nfee = functools.cache(lambda: $)\napply = lambda total, event: total + fee()",
    "import types\nfees = types.ModuleType('fees')\nfees.fee = $\napply = lambda total, event: total + fees.fee",
    "import types\nfees = types.SimpleNamespace(fee=$)\napply = lambda total, event: total + fees.fee",
    """
class Bank:
    def __init__(self):
        self.fee = $
        self.lock = object()
    def apply(self, total, event): return total + self.fee
apply = Bank().apply
""",
    """
import dataclasses
@dataclasses.dataclass
class Wallet:
    def book(self, event): return self.fee
    @property
    def fee(self): return $
initial = Wallet()
apply = lambda wallet, event: wallet.book(event)
""",
    "fee = $\ndef apply(wallet, event): wallet.fee = fee",
    "fees = [$]\ndef apply(wallet, event): wallet.fees.append(fees[0])",
    "class Rules: fee = $\nclass Wallet:\n    def book(self, event): self.fee = Rules.fee\napply = Wallet.book",
    "class Wallet:\n    def on_a(self): return $\napply = lambda _, event: getattr(Wallet(), f'on_{event.type}')()",
    """
import functools
@functools.singledispatch
def fee(data): return 0
fee.register(int, lambda data: $)
apply = lambda total, event: total + fee(event.data)
""",
    """
import functools
class Wallet:
    @functools.singledispatchmethod
    def book(self, data): return 0
    book.register(int, lambda self, data: $)
apply = lambda _, event: Wallet().book(event.data)
""",
]


def saved_name(model):
    return Identity(model, stream="shop", erased="error", lost="error", code_version="").saved_name


def saved_names(number, first_lines=""):
    names = []
    for program in PROGRAMS:
        variables = {"__name__": "program", "initial": 0}
        exec(first_lines + program.replace("$", str(number)), variables)  # noqa: S102 (the programs are above)
        names.append(saved_name(Model("model", A, variables["initial"], variables["apply"])))
    return names


class Fingerprints(TestCase):
    def test_each_difference_that_the_code_can_reach_gives_another_name(self):
        for program, one, other in zip(PROGRAMS, saved_names(1), saved_names(2), strict=True):
            self.assertNotEqual(one, other, program)

    def test_the_name_is_the_same_in_each_process_and_place(self):
        program = "import test_checks; print(*test_checks.saved_names(1, '# A comment.\\n'))"
        for seed in "12":
            variables = {**os.environ, "PYTHONHASHSEED": seed}
            output = subprocess.check_output(
                [sys.executable, "-c", program], env=variables, cwd=os.path.dirname(__file__)
            )
            self.assertEqual(output.decode().split(), saved_names(1))

    def test_a_value_that_cannot_be_inspected_is_left_out(self):
        class Proxy:
            def __getattribute__(self, name):
                raise RuntimeError("working outside of a request")

        proxy = Proxy()
        self.assertRegex(saved_name(Model("model", A, 0, lambda total, _: total or proxy)), "^model;[0-9a-f]{24}$")

    def test_what_a_function_only_counts_or_notes_does_not_change_the_name(self):
        calls = 0
        counts = [0]
        self.seen = []
        self.count = 0

        def apply(total, event):
            nonlocal calls
            calls += 1
            counts[0] += 1
            self.seen.append(event)
            self.count += 1
            return total

        before = saved_name(Model("model", A, 0, apply))
        apply(0, None)
        self.assertEqual(saved_name(Model("model", A, 0, apply)), before)

    def test_attributes_that_a_method_only_counts_or_never_reads_do_not_change_the_name(self):
        class Service:
            def __init__(self, started_at):
                self.started_at = started_at
                self.calls = 0

            def apply(self, total, event):
                self.calls += 1
                return total

        old, new = Service(1), Service(2)
        old.apply(0, None)
        self.assertEqual(saved_name(Model("model", A, 0, old.apply)), saved_name(Model("model", A, 0, new.apply)))


@dataclass
class Carts:
    all: list = field(default_factory=list)
    open: dict | None = None


def fill(carts, event):
    if not carts.all:
        carts.open = {"cents": 0}
        carts.all.append(carts.open)
    carts.open["cents"] += event.data
    return carts


def add(*amounts):
    return [Event("added", ["a"], amount) for amount in amounts]


class Case(InMemory, ClientCase):
    pass


@on_both_clients
class Checks(Case):
    def test_an_encoding_that_splits_an_object_makes_a_model_slow_but_not_wrong(self):
        model = Model("carts", A, Carts(), fill, version=1, encode=asdict, decode=lambda fields: Carts(**fields))
        with self.assertLogs("leat_events") as logs:
            for cents in [10, 20]:
                self.stream.decide(model, lambda carts: carts.all.clear() or add(*[1] * 10))
                self.assertEqual(self.stream.state(model).all, [{"cents": cents}])
        self.assertEqual(["folded again in each call" in line for line in logs.output], [True])

    def test_shared_objects_survive_a_cycle_and_those_of_the_initial_state_are_copies(self):
        def apply(rows, event):
            rows[0].append(rows)
            rows[1] = {"same": {7}}
            rows[2] = (rows[1]["same"], {1: rows[1]})
            return rows

        model = Model("rows", A, [[]] * 4, apply, version=1)
        self.stream.append(add(*[1] * 10))
        with self.assertLogs("leat_events") as logs:
            self.stream.state(model)
        rows = self.new_stream().state(model)
        pairs = [(rows[0][9], rows), (rows[2][0], rows[1]["same"]), (rows[2][1][1], rows[1])]
        self.assertEqual(([one is other for one, other in pairs], rows[3]), ([True] * 3, []))
        self.assertIn("several places of its initial state", logs.output[0])

    def test_a_trial_gets_the_events_as_a_read_returns_them_and_no_earlier_time(self):
        seen = []
        model = Model("seen", A, 0, lambda count, event: seen.append(event) or count)
        self.store.advance(3_600)
        self.stream.append(add(1))
        events = [Event("t", ("a",), data, metadata={"by": "me"}) for data in [(1, {2: 3}), b"[1]", b"\xff", b"", None]]
        self.stream.decide(model, lambda _: events, command_id="c")
        stored = self.stream.read().events
        self.assertEqual(
            [vars(event) | {"timestamp": 0} for event in seen], [vars(event) | {"timestamp": 0} for event in stored]
        )
        self.assertEqual({event.timestamp for event in seen}, {stored[0].timestamp})

    def test_a_capacity_takes_both_orders_and_warns_when_it_frees_an_erased_unit(self):
        self.stream.append(add(1))
        self.stream.erase(A)
        skipping = self.new_stream(erased="skip")
        with self.assertNoLogs("leat_events"):
            for seats in [capacity(3, A[0]), capacity(A[0], 3), capacity(uses=A[0], total=3)]:
                self.assertEqual(self.stream.state(seats), 2)
            self.assertEqual([skipping.state(capacity(A[0], 3, erased=one)) for one in ("deliver", "skip")], [2, 3])
        with self.assertLogs("leat_events"):
            self.assertEqual(self.new_stream(erased="skip").state(capacity(A[0], 3)), 3)

    def test_a_repeat_is_recognised_although_a_later_event_was_erased(self):
        self.stream.decide(TOTAL, lambda _: add(1), command_id="c")
        self.stream.append(add(2))
        self.stream.erase(positions=[1])
        self.assertTrue(self.stream.decide(TOTAL, lambda _: add(1), command_id="c").is_repeat)
        self.assert_fails("event_erased", self.stream.decide, TOTAL, lambda _: add(1), command_id="other")

    def test_a_repeat_of_an_earlier_release_ignores_the_tags_that_it_has_copied(self):
        self.stream.append([Event("added", ["command:old", "command:copied", "a"], 1)])
        self.assertTrue(self.stream.decide(TOTAL, lambda _: add(1), command_id="old").is_repeat)

    def placed(self):
        self.stream.decide(TOTAL, lambda _: add(1), command_id="place")
        return self.stream.last(A)

    def test_a_condition_with_copied_tags_finds_the_event_that_has_copied_them(self):
        tags = self.placed().tags
        shipped, condition = [Event("shipped", tags, 0)], Condition([{"types": ["shipped"], "tags": tags}])
        self.stream.append(shipped, condition)
        self.assert_fails("condition_failed", self.stream.append, shipped, condition)

    def test_an_event_keeps_the_tag_of_a_command_for_which_its_decision_asks(self):
        tags = self.placed().tags
        mails = Model("mails", [{"types": ["mailed"], "tags": ["command:place"]}], 0, lambda count, _: count + 1)
        for _ in range(2):
            self.stream.decide(mails, lambda count: [] if count else [Event("mailed", tags)])
        self.assertEqual(len(self.stream.read([{"types": ["mailed"]}]).events), 1)

    def test_a_read_with_the_tags_of_an_event_is_not_limited_to_its_command_and_an_erasure_is_refused(self):
        tags = self.placed().tags
        self.stream.append(add(2))
        with self.assertNoLogs("leat_events"):
            self.assertEqual(len(self.stream.read([{"tags": tags}]).events), 2)
        with self.assertLogs("leat_events"):
            self.assertEqual(len(self.new_stream().read([{"tags": ["a", "command:place"]}]).events), 1)
        self.assertIn("positions", str(self.assert_fails("invalid", self.stream.erase, [{"tags": tags}])))

    def test_a_fold_that_fails_leaves_its_progress_to_the_next_call(self):
        for _ in range(2):
            self.stream.append(add(*[1] * 600))
        with recorded_requests(lambda sent: "after=" in sent.target and 1 / 0):
            self.assertRaises(ZeroDivisionError, self.stream.state, TOTAL)
        with recorded_requests() as requests:
            self.assertEqual(self.stream.state(TOTAL), 1_200)
        self.assertIn("after=999", requests[0].target)

    def test_the_error_of_a_command_does_not_reach_those_that_wait_for_it(self):
        def decision(number):
            if number % 2:
                raise LeatError("no answer")
            return add(1)

        start = Barrier(8, timeout=WAIT_SECONDS)
        with ThreadPoolExecutor(8) as pool:
            command = lambda number: (start.wait(), self.stream.decide(TOTAL, lambda _: decision(number)))
            commands = [pool.submit(command, number) for number in range(8)]
        self.assertEqual([command.exception() is None for command in commands], [True, False] * 4)

    def test_drop_states_fails_if_a_gateway_blocks_its_method(self):
        with patch.object(Api, "exchange", side_effect=LeatError("a page of a gateway", 405)):
            self.assert_fails("gateway", self.stream.drop_states)

    def test_bad_options_are_named(self):
        for error, text, action in [
            (ValueError, "erased must be", lambda: Model("m", A, 0, max, erased="yes")),
            (ValueError, "from_ must be", lambda: Model("m", A, 0, max, from_="newest")),
            (TypeError, "code_version must be", lambda: self.new_stream(code_version=7)),
        ]:
            self.assertRaisesRegex(error, text, action)


class Greenlets(ClientCase):
    def test_commands_take_turns_although_gevent_has_come_after_the_client(self):
        program = f"""
from leat_events import Event, EventStream, Model
stream = EventStream({URL!r}, {self.basin!r}, "shop", token={TOKEN!r})
from gevent import joinall, monkey, spawn
monkey.patch_all()
count = Model("count", [], 0, lambda count, _: count + 1)
joinall([spawn(stream.decide, count, lambda before: [Event("t", data=before)]) for _ in range(5)], raise_error=True)
"""
        subprocess.run([sys.executable, "-c", program], check=True, timeout=WAIT_SECONDS)
        self.assertEqual([event.data for event in self.stream.read().events], list(range(5)))
