"""What appends and commands return: their events, and their outcome after an erasure."""

import asyncio
import pickle
from dataclasses import asdict, dataclass
from datetime import UTC, datetime
from functools import partial

from support import TOKEN, ClientCase, attempts, everywhere, in_loop, methods, on_both_clients, recorded_requests

from leat_events import (
    Appended,
    AsyncEventStream,
    Event,
    LeatError,
    Model,
    UnknownOutcomeError,
    capacity,
    event_type,
    unknown_outcome,
)

MINE = [{"tags": ["mine"]}]
STOCK = capacity({"types": ["added"]}, 99)
COMMAND = {"command_id": "c", "command_name": "add", "input": 1}
OLD_RECEIPT = b'{"first":0,"last":0}'


@dataclass(frozen=True)
class Added:
    units: int


ADDED = event_type("added", Added, lambda _: ["mine"])


def added(data, **fields):
    return Event("added", ["mine"], data, **fields)


@everywhere
class Results(ClientCase):
    def test_a_command_returns_its_events_as_a_read_does_without_a_further_request(self):
        events = [
            added({"pair": (1, 2)}, metadata={"trace": "t"}),
            Event("timer", due_at=datetime(2100, 1, 1, microsecond=1, tzinfo=UTC)),
            Event("bytes", data=b"\xff"),
            Event("json", data=b"[1]"),
        ]
        for subject, command_id in [(STOCK, None), (STOCK, "c"), (MINE, None), (MINE, "d")]:
            with recorded_requests() as requests:
                decided = self.stream.decide(subject, lambda _: events, command_id=command_id)
            self.assertIn("events", requests[-1].body)
            self.assertEqual(decided.events, self.stream.read().events[-4:])

    def test_the_result_is_still_an_appended_without_data(self):
        decided = self.stream.decide(STOCK, lambda _: [added("secret")])
        self.assertEqual({decided, Appended(0, 0)}, {Appended(0, 0)})
        self.assertNotIn("secret", f"{decided} {asdict(decided)}")
        self.assertEqual(pickle.loads(pickle.dumps(decided)).events, decided.events)

    def test_a_retry_returns_the_events_of_the_first_call_also_once_they_are_erased(self):
        first = self.stream.decide(STOCK, lambda _: [added(7)], **COMMAND)
        for subject in [STOCK, MINE]:
            self.assertEqual(self.stream.decide(subject, lambda _: [added(9)], **COMMAND).events, first.events)
        self.stream.erase(MINE)
        for subject in [STOCK, MINE]:
            late = self.stream.decide(subject, lambda _: [added(9)], **COMMAND)
            self.assertEqual(late.events, self.new_stream(erased="deliver").read().events)
            self.assertTrue(late.events[0].erased)

    def test_events_get_the_classes_of_the_client_or_of_the_query(self):
        count = Model("count", ADDED.query(), 0, lambda count, _: count + 1)
        cases = [(self.new_stream(events=ADDED), STOCK), (self.stream, count), (self.stream, ADDED.query())]
        for number, (stream, subject) in enumerate(cases):
            for _ in range(2):
                decided = stream.decide(subject, lambda _: [ADDED.event(Added(1))], command_id=f"c{number}")
                self.assertEqual(decided.events, stream.read(ADDED.query()).events[-1:])
                self.assertEqual(decided.events[0].data, Added(1))

    def test_an_event_of_a_later_release_fails_only_the_code_that_asks_for_it(self):
        later = event_type("added", Added, version=2, upcast={1: lambda old: old})
        self.new_stream(events=later).decide(STOCK, lambda _: [later.event(Added(1))], **COMMAND)
        retry = self.new_stream(events=ADDED).decide(STOCK, lambda _: [], **COMMAND)
        self.assertTrue(retry.is_repeat)
        self.assert_fails("unknown_version", lambda: retry.events)

    def test_the_id_of_an_event_finds_the_events_of_the_first_call(self):
        first = self.stream.decide(STOCK, lambda _: [added(1, id="own", metadata={"trace": "first"})])
        self.assertEqual(self.stream.decide(STOCK, lambda _: [added(1, id="own")]).events, first.events)

    def test_data_for_the_id_of_an_erased_event_is_refused_and_no_data_is_a_repeat(self):
        self.stream.append([added({"units": 1}, id="own")])
        self.stream.erase(MINE)
        for refused in [
            partial(self.stream.append, [added(2, id="own")]),
            partial(self.stream.append, [ADDED.event(Added(2), id="own")]),
            partial(self.stream.decide, STOCK, lambda _: [added(2, id="own")]),
        ]:
            error = self.assert_fails("id_in_use", refused)
            self.assertEqual((error.reason, error.position), ("erased", 0))
            self.assertIn("was erased", str(error))
        self.assertIsNone(self.assert_fails("id_in_use", self.stream.append, [Event("other", [], 2, id="own")]).reason)
        self.assertTrue(self.stream.append([added(None, id="own")]).is_repeat)
        self.assertEqual(self.stream.append_skipping_stored([added(2, id="own")]).skipped, [0])

    def test_a_command_is_a_repeat_if_a_rival_with_its_id_is_stored_and_erased_during_its_decision(self):
        def decision(command_id, _):
            events = [added(1, id=command_id)]
            if not self.new_stream().decide(STOCK, lambda _: events, command_id=command_id).is_repeat:
                self.new_stream().erase(MINE)
            return events

        for command_id, subject in [("on query", MINE), ("on model", STOCK)]:
            decided = self.stream.decide(subject, partial(decision, command_id), command_id=command_id)
            self.assertEqual((decided.is_repeat, decided.events[0].erased), (True, True))

    def test_the_refusal_of_a_timer_with_jitter_says_how_to_keep_its_id(self):
        for store in [
            lambda due_at: self.stream.append([added(1, id="own", due_at=due_at)]),
            lambda due_at: self.stream.append_skipping_stored([added(1, id="own", due_at=due_at)]),
            lambda due_at: self.stream.decide(STOCK, lambda _: [added(1, due_at=due_at)], command_id="c"),
        ]:
            store(datetime(2100, 1, 1, tzinfo=UTC))
            error = self.assert_fails("id_in_use", store, datetime(2100, 2, 1, tzinfo=UTC))
            self.assertIn("keep the id, and compute the time of a timer from the event", str(error))


@on_both_clients
class ResultsAfterFaults(ClientCase):
    def unlucky_stream(self):
        """A client that loses the response to its first append, whose events are erased before the retry."""

        def erase_and_lose(forward):
            forward()
            self.post("shop", "erase", {"query": MINE})

        return self.new_stream(self.proxy(erase_and_lose))

    def test_a_call_completes_although_its_events_are_erased_before_its_retry(self):
        self.assertEqual(self.unlucky_stream().append([added(1), added(2)]), Appended(0, 1))
        decided = self.unlucky_stream().decide(STOCK, lambda _: [added(3)])
        self.assertEqual((decided.first, decided.is_repeat, decided.events[0].erased), (2, False, True))
        with attempts(1), self.assertRaises(UnknownOutcomeError) as unknown:
            self.unlucky_stream().append([added(4)])
        self.assertEqual(self.stream.repeat(unknown.exception), Appended(3, 3))

    def test_an_erased_event_with_the_callers_own_id_leaves_an_outcome_unknown(self):
        for call in [
            lambda: self.unlucky_stream().decide(STOCK, lambda _: [added(1, id="own")]),
            lambda: self.unlucky_stream().append([added(2, id="own")]),
        ]:
            with self.assertRaisesRegex(UnknownOutcomeError, "erased event at position 0 .* use a new id") as unknown:
                call()
            self.assertRaises(UnknownOutcomeError, self.stream.repeat, unknown.exception)
        self.assertEqual(self.unlucky_stream().append_skipping_stored([added(2, id="own")]).skipped, [0])

    def test_the_search_for_an_id_never_takes_an_erased_event_for_its_own(self):
        self.stream.append([added(1, id="own")])
        error = self.assert_fails("id_in_use", self.unlucky_stream().decide, STOCK, lambda _: [added(2, id="own")])
        self.assertEqual(error.reason, "erased")

    def test_a_command_reads_its_events_if_the_receipt_has_no_timestamp(self):
        stream = self.new_stream(self.proxy(OLD_RECEIPT, OLD_RECEIPT))
        unread = stream.decide(STOCK, lambda _: [added(1)])
        with self.assertRaisesRegex(RuntimeError, "has stored its events") as raised:
            _ = unread.events
        self.assertNotIsInstance(raised.exception, LeatError)
        self.stream.append([added(1)])
        self.assertEqual(stream.decide(STOCK, lambda _: [added(1)]).events, self.stream.read().events)


class Cancellation(ClientCase):
    def test_a_command_that_is_cancelled_during_the_read_of_its_events_may_be_stored(self):
        def cancel_second_read(_):
            if methods(requests) == ["GET", "POST", "GET"]:
                raise asyncio.CancelledError

        async def run():
            async with AsyncEventStream(self.proxy(OLD_RECEIPT), self.basin, "shop", token=TOKEN) as stream:
                with self.assertRaises(asyncio.CancelledError) as cancelled:
                    await stream.decide(MINE, lambda _: [added(1)])
                return cancelled.exception

        with recorded_requests(cancel_second_read) as requests:
            self.assertIsNotNone(unknown_outcome(in_loop(run())))
