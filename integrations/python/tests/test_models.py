"""States and commands of `leat_events`."""

from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from decimal import Decimal
from enum import Enum
from threading import Barrier
from unittest.mock import patch

from pages import reads_alone
from support import WAIT_SECONDS, ClientCase, attempts, call, everywhere, methods, needs_leat, recorded_requests, slow

from leat_events import Appended, Event, Model, capacity, event_type
from leat_events.common.turns import Turns

A = [{"tags": ["a"]}]
BOOKED = {"types": ["booked"], "tags": ["show"]}
BOOKING = Event("booked", ["show"])


class Size(Enum):
    SMALL = 1


@dataclass(frozen=True)
class Line:
    size: Size
    place: tuple[int, int]


@dataclass
class Cart:
    lines: dict[int, Line] = field(default_factory=dict)
    seen: set[str] = field(default_factory=set)


@dataclass
class Added:
    amount: int


class SoldOutError(Exception):
    pass


def buy(free):
    if free < 1:
        raise SoldOutError
    return [BOOKING]


def add(*amounts, tag="a"):
    return [Event("added", [tag], amount) for amount in amounts]


@contextmanager
def as_if_after_waiting():
    take = Turns.take

    async def take_and_claim_a_wait(*arguments):
        await take(*arguments)
        return True

    with patch.object(Turns, "take", take_and_claim_a_wait):
        yield


@everywhere
class Models(ClientCase):
    def setUp(self):
        super().setUp()
        self.applied = []
        self.total = self.total_of("a")

    def total_of(self, tag, **options):
        def apply(total, event):
            self.applied.append(event.position)
            return total + (event.data or 0)

        return Model("total", [{"tags": [tag]}], 0, apply, version=1, **options)

    def overtaken(self, rival, decision):
        """A decision during whose first call these events are appended. `self.seen` gets the states of all calls."""
        self.seen = []

        def decide(*states):
            if not self.seen:
                self.stream.append(rival)
            self.seen.append(states)
            return decision(*states)

        return decide

    def test_a_warm_command_takes_two_requests_and_a_new_client_begins_at_the_saved_state(self):
        for _ in range(2):
            self.stream.append(add(*[1] * 600))
        self.assertEqual(self.stream.state(self.total), 1_200)
        self.applied.clear()
        for stream in [self.stream, self.new_stream()]:
            with recorded_requests() as requests:
                stream.decide(self.total, add)
            self.assertEqual(methods(requests), ["GET", "POST"])
        # Each command tries its own event.
        self.assertEqual(self.applied, [1_200, 1_200, 1_201])
        self.assertEqual(self.stream.state(self.total), 4_800)

    @slow
    def test_conflicting_commands_of_threads_take_turns(self):
        count = Model("count", A, 0, lambda count, _: count + 1, version=1)
        with recorded_requests() as requests, ThreadPoolExecutor(200) as pool:
            list(pool.map(lambda _: self.stream.decide(count, add), range(200)))
        self.assertLessEqual(len(requests), 450)
        self.assertEqual([event.data for event in self.stream.read(A).events], list(range(200)))

    @slow
    def test_several_clients_sell_exactly_the_seats_that_exist(self):
        clients = [self.new_stream() for _ in range(4)]
        with ThreadPoolExecutor(80) as pool:
            sales = [pool.submit(clients[n % 4].decide, capacity(50, BOOKED), buy) for n in range(80)]
        self.assertCountEqual([type(sale.exception()) for sale in sales], [type(None)] * 50 + [SoldOutError] * 30)
        self.assertEqual(len(self.stream.read([BOOKED]).events), 50)

    def test_buyers_of_free_seats_do_not_wait_for_each_other(self):
        self.stream.append([BOOKING])
        all_have_decided = Barrier(20, timeout=120)
        wait = lambda request: request.method == "POST" and all_have_decided.wait()
        with recorded_requests(wait) as requests, ThreadPoolExecutor(20) as pool:
            list(pool.map(lambda _: self.stream.decide(capacity(21, BOOKED), buy), range(20)))
        self.assertEqual((len(requests), self.stream.state(capacity(21, BOOKED))), (40, 0))

    def test_a_command_that_saves_a_state_or_checks_its_refusal_keeps_no_buyer_waiting(self):
        self.stream.append([BOOKING] * 10)
        # A buyer that had to wait would go on only after a sixth of this time.
        stream = self.new_stream(timeout=12 * WAIT_SECONDS)
        seats = capacity(99, BOOKED)
        for decision in [buy, lambda _: []]:

            def overtake(_):
                if len(requests) == 2:
                    with ThreadPoolExecutor(1) as other:
                        other.submit(stream.decide, seats, buy).result(WAIT_SECONDS)

            with as_if_after_waiting(), recorded_requests(overtake) as requests:
                stream.decide(seats, decision)
        self.assertEqual(stream.state(seats), 86)

    def test_a_buyer_tolerates_exactly_the_spare_seats(self):
        for show, (rivals, seen) in enumerate([(2, [(4,)]), (3, [(4,), (1,)])]):
            booking = Event("booked", [f"show:{show}"])
            self.stream.append([booking])
            decision = self.overtaken(
                [booking] * rivals, lambda free, booking=booking: [booking] * 2 if free >= 2 else []
            )
            appended = self.stream.decide(capacity(5, {"tags": booking.tags}), decision)
            self.assertEqual((self.seen, appended is not None), (seen, rivals == 2))

    def test_only_used_resources_share_the_tolerance(self):
        self.stream.append([BOOKING])
        hall = Model(
            "hall",
            [BOOKED, {"types": ["closed"]}],
            9_000,
            lambda left, _: left - 1,
            version=1,
            uses=BOOKED,
            left=lambda left: left,
        )
        models = [hall, capacity(9_000, {"tags": ["a"]}), capacity(9_000, {"tags": ["unused"]})]
        with recorded_requests() as requests:
            self.stream.decide(models, lambda *_: [BOOKING, *add(1)])
        self.assertEqual(
            [item.get("tolerate") for item in requests[-1].body["condition"]["fail_if_events_match"]],
            [500, None, 500, None],
        )

    def test_a_narrower_condition_lets_other_events_pass_and_the_state_gets_them(self):
        wallet = self.total_of("a", conflicts=[{"types": ["taken"], "tags": ["a"]}])
        self.stream.append(add(10))
        self.stream.decide(wallet, self.overtaken(add(5), lambda _: [Event("taken", ["a"], -3)]))
        self.assertEqual((self.seen, self.stream.state(wallet)), ([(10,)], 12))

    def test_an_event_between_the_reads_of_two_models_is_a_conflict(self):
        self.stream.append(add(1))
        rival = [add(2)]
        overtake = lambda request: "%22b%22" in request.target and rival and self.stream.append(rival.pop())
        with reads_alone(), recorded_requests(overtake):
            self.stream.decide((self.total, self.total_of("b")), lambda a, b: add(a + b, tag="b"))
        self.assertEqual(self.stream.state(self.total_of("b")), 3)

    def test_a_command_that_has_waited_refuses_only_after_a_current_read(self):
        for decision in [lambda _: [], lambda _: buy(0)]:
            with as_if_after_waiting(), recorded_requests() as requests, suppress(SoldOutError):
                self.assertIsNone(self.stream.decide(self.total, decision))
            self.assertEqual(["max_age_ms" in request.target for request in requests], [True, False])

    def test_a_command_with_a_narrower_condition_reads_the_current_state_after_it_has_waited(self):
        wallet = self.total_of("a", conflicts=[{"types": ["taken"], "tags": ["a"]}])
        with as_if_after_waiting(), recorded_requests() as requests:
            self.stream.decide(wallet, lambda _: add(1))
        self.assertEqual(["max_age_ms" in request.target for request in requests], [False, False])

    def test_an_erasure_reaches_cached_and_saved_states(self):
        self.stream.append(add(100, *[1] * 11))
        skipping, delivering = self.new_stream(erased="skip"), self.new_stream(erased="deliver")
        self.assertEqual([stream.state(self.total) for stream in (self.stream, skipping, delivering)], [111] * 3)
        self.stream.erase(positions=[0])
        self.assertEqual(
            [stream.state(self.total) for stream in (self.new_stream(erased="skip"), skipping, delivering)], [11] * 3
        )
        # The states that the others have saved meanwhile do not hide the erasure.
        for stream in [self.stream, self.new_stream()]:
            self.assert_fails("event_erased", stream.state, self.total)

    def erasing_before_later_pages(self, positions):
        victims = iter(positions)
        return recorded_requests(lambda sent: "after=" in sent.target and self.stream.erase(positions=[next(victims)]))

    @slow
    def test_erasures_of_other_entities_cannot_stop_a_fold_and_its_state_is_not_kept(self):
        self.stream.append(add(*[1] * 10, tag="b"))
        for _ in range(2):
            self.stream.append(add(*[1] * 600))
        with self.erasing_before_later_pages(range(10)) as requests:
            self.assertEqual(self.stream.state(self.total), 1_200)
        # An erasure asks whether its stream is a feed.
        others = methods(sent for sent in requests if "types=record" not in sent.target)
        self.assertEqual((others.count("GET"), others.count("PUT")), (8, 0))

    @slow
    def test_a_fold_whose_own_events_keep_being_erased_fails_when_its_time_is_over(self):
        for _ in range(2):
            self.stream.append(add(*[1] * 600))
        with attempts(2), self.erasing_before_later_pages(range(10)):
            self.assert_fails("other_edition", self.new_stream(erased="skip").state, self.total)

    @needs_leat
    def test_a_cached_state_of_another_history_is_dropped(self):
        self.stream.append(add(1, 2))
        self.assertEqual(self.stream.state(self.total), 3)
        call("DELETE", f"streams/shop?basin={self.basin}")
        self.stream.set_up()
        self.stream.append(add(7))
        self.assertEqual(self.stream.state(self.total), 7)

    def test_the_cache_is_bounded(self):
        self.stream.append(add(1) + add(1, tag="b"))
        with patch("leat_events.models.states.CACHE_BYTES_MAX", 1_000):
            for tag in "aabba":
                self.stream.state(self.total_of(tag))
        self.assertEqual(self.applied, [0, 1, 0])

    @needs_leat
    def test_a_refused_save_is_no_error(self):
        self.stream.append(add(*[1] * 10))
        scope = {"basins": {"exact": self.basin}, "streams": {"exact": "shop"}, "ops": ["read"]}
        token = call("POST", "access-tokens", {"id": self.basin, "scope": scope})["access_token"]
        with self.assertLogs("leat_events", "INFO") as logs:
            self.assertEqual(self.new_stream(token=token).state(self.total), 10)
        self.assertIn("403", logs.output[0])

    def test_states_keep_their_types_when_they_are_saved(self):
        self.stream.append(add(*[1] * 10))
        cart = Cart({7: Line(Size.SMALL, (1, 2))}, {"x"})
        plain = {"z": (1, [2.0, True]), "a": {(1, 2): frozenset([3])}, "m": {"$set": [1 << 70]}}
        for name, initial, state, options in [
            ("cart", Cart(), cart, {}),
            ("optional", None, cart, {"classes": [Cart]}),
            ("plain", {}, plain, {}),
            ("money", Decimal(0), Decimal("1.10"), {"encode": str, "decode": Decimal}),
        ]:
            model = Model(
                name,
                A,
                initial,
                lambda _, event, state=state: self.applied.append(event) or state,
                version=1,
                **options,
            )
            self.stream.state(model)
            self.applied.clear()
            self.assertEqual((repr(self.new_stream().state(model)), self.applied), (repr(state), []))

    def test_a_state_that_would_change_is_refused(self):
        self.stream.append(add(1))
        for text, state in [
            (r"state\['a'\] is a complex", {"a": 1j}),
            ("defaultdict", defaultdict(int)),
            ("float nan", float("nan")),
            (r"classes=\[Cart\]", [Cart()]),
            ("must return the state", None),
        ]:
            self.assertRaisesRegex(
                TypeError, text, self.stream.state, Model("bad", A, 0, lambda *_, state=state: state, version=1)
            )
        self.assertRaisesRegex(
            TypeError, "does not equal", Model, "lossy", A, Decimal("0.5"), max, encode=int, decode=Decimal
        )

    def test_a_saved_state_of_another_shape_is_ignored(self):
        self.stream.append(add(*[1] * 10))
        self.stream.state(Model("total", A, Cart(), lambda cart, _: cart, version=1))
        self.assertEqual([stream.state(self.total) for stream in (self.new_stream(), self.stream)], [10, 10])

    def test_no_caller_can_change_a_cached_or_initial_state(self):
        self.stream.append(add(1))
        initial = []
        amounts = Model("amounts", A, initial, lambda amounts, event: amounts.append(event.data) or amounts, version=1)
        self.stream.state(amounts).append("changed")
        self.stream.decide(amounts, lambda state: state.clear() or add(2))
        self.assertEqual((self.stream.state(amounts), initial), ([1, 2], []))

    def test_a_command_id_appends_once_and_costs_no_further_request(self):
        self.stream.append(add(*[1] * 20))
        self.stream.state(self.total)
        self.applied.clear()
        with recorded_requests() as requests:
            first = self.stream.decide(self.total, add, command_id="c")
        self.assertEqual((first, first.is_repeat, methods(requests)), (Appended(20, 20), False, ["POST", "POST"]))
        self.assertTrue(self.new_stream().decide(self.total, add, command_id="c").is_repeat)
        self.assertNotIn(0, self.applied)
        # From here on, the saved state has the events of the command.
        self.stream.append(add(*[1] * 20))
        self.assertEqual(self.stream.decide(self.total, add, command_id="c"), first)
        for other in [lambda _: add(1), lambda _: [], lambda _: buy(0)]:
            self.assertEqual(
                self.assert_fails("id_in_use", self.stream.decide, self.total, other, command_id="c").position, 20
            )
        self.assertEqual(self.stream.state(self.total), 60)

    def test_simultaneous_buyers_with_one_command_id_get_one_seat(self):
        self.stream.append([BOOKING])
        with ThreadPoolExecutor(8) as pool:
            sales = list(pool.map(lambda _: self.stream.decide(capacity(50, BOOKED), buy, command_id="c"), range(8)))
        self.assertEqual((set(sales), sum(sale.is_repeat for sale in sales)), ({Appended(1, 1)}, 7))

    def test_the_error_of_apply_or_of_an_upcaster_names_the_model_and_the_event_and_stays_as_it_is(self):
        self.stream.append(add(1, 4711, 3))
        note = "The model 'sum' has failed at the event 'added' at position 1"
        own = SoldOutError("too much")

        def checked(amount):
            if amount == 4711:
                raise own
            return amount

        for _ in range(2):
            with self.assertRaises(SoldOutError) as raised:
                self.stream.state(Model("sum", A, 0, lambda _, event: checked(event.data), version=1))
            self.assertEqual((str(raised.exception), raised.exception.__notes__), ("too much", [note]))

        added = event_type("added", Added, version=2, upcast={1: lambda old: {"amount": checked(old)}})
        upcasting = self.new_stream(events=added)
        error = self.assert_fails("bad_event", upcasting.state, Model("sum", A, 0, lambda total, _: total, version=1))
        self.assertEqual((error.__cause__, error.__notes__), (own, [note]))

    def test_bad_models_and_decisions_are_named(self):
        for error, text, action in [
            (ValueError, "name of a model", lambda: Model("", A, 0, max, version=1)),
            (TypeError, "both uses and left", lambda: self.total_of("a", uses=A[0])),
            (ValueError, "item of the query", lambda: self.total_of("a", uses=BOOKED, left=int)),
            (ValueError, "capacity must be", lambda: capacity(-1, BOOKED)),
            (TypeError, "needs a Model", lambda: self.stream.decide("a", add)),
            (TypeError, "result of a decision", lambda: self.stream.decide(self.total, lambda _: None)),
            (ValueError, "command_id must be", lambda: self.stream.decide(self.total, add, command_id="")),
            (
                RuntimeError,
                "must not call decide",
                lambda: self.stream.decide(self.total, lambda _: self.stream.decide(self.total, add)),
            ),
        ]:
            self.assertRaisesRegex(error, text, action)
        self.assertEqual(self.stream.decide(self.total, add), Appended(0, 0))
