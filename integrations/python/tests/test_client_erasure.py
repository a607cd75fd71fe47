"""Erasures and links of `leat_events`."""

import json
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from unittest.mock import patch
from urllib.error import HTTPError
from urllib.request import urlopen

from support import ClientCase, attempts, call, everywhere, needs_leat

from leat_events import Erasure, Event, LeatError
from leat_events.errors import NotSentError
from leat_events.http.api import Api

BOB = [{"tags": ["account:7"]}]


def unfinished(searched):
    return {"records": 0, "copies": 0, "searched": searched, "is_complete": False}


@contextmanager
def first_answers(*answers):
    """These answers or errors come before those of the store."""
    left, send = list(answers), Api.send

    async def answer(api, *arguments):
        if not left:
            return await send(api, *arguments)
        if isinstance(left[0], Exception):
            raise left.pop(0)
        return left.pop(0)

    with patch.object(Api, "send", answer):
        yield


class Bank(ClientCase):
    def setUp(self):
        super().setUp()
        registered = Event("registered", ["account:7"], "Bob", id="r", metadata={"ip": "10.0.0.7"})
        self.stream.append(
            [
                registered,
                Event("transferred", ["account:3", "account:7"], 70),
                Event("registered", ["account:3"], "Ann"),
            ]
        )

    def data(self):
        return [event.data for event in self.new_stream(erased="deliver").read().events]


@everywhere
class Erasures(Bank):
    def test_a_dry_run_shows_whom_an_erasure_concerns(self):
        self.assertEqual(
            self.stream.erase(BOB, dry_run=True),
            Erasure(2, 0, True, {"registered": 1, "transferred": 1}, {"account:3": 1}),
        )
        self.assertEqual(self.data(), ["Bob", 70, "Ann"])
        self.stream.append([Event(f"type-{n}") for n in range(100)])
        cut = self.stream.erase([], dry_run=True)
        self.assertEqual((cut.events, len(cut.types), cut.is_complete), (103, 100, False))

    def test_an_erasure_removes_data_and_metadata_once(self):
        query = [{"types": ["registered"], "tags": ["account:7"]}]
        self.assertEqual(
            [self.stream.erase(query) for _ in range(2)], [Erasure(1, 0, True, {}, {}), Erasure(0, 0, True, {}, {})]
        )
        self.assertEqual(self.data(), [None, 70, "Ann"])
        left = self.new_stream(erased="deliver").last(query)
        self.assertEqual((left.erased, left.id, left.metadata), (True, "r", {"leat-erased": "true"}))

    def test_an_erasure_of_everything_must_be_confirmed(self):
        for query in [[], [*BOB, {"tags": []}]]:
            self.assertIn("confirm_all", str(self.assert_fails("invalid", self.stream.erase, query)))
        self.assertEqual(self.stream.erase([], confirm_all=True).events, 3)

    def test_an_item_without_a_tag_erases_everybodys_events_and_so_must_be_confirmed(self):
        registered = {"types": ["registered"]}
        for query in [[registered], [registered | {"tags": []}], [registered, *BOB]]:
            self.assertIn("confirm_all", str(self.assert_fails("invalid", self.stream.erase, query)))
        self.assertEqual(self.stream.erase([registered], dry_run=True).events, 2)
        self.assertEqual(self.stream.erase([registered], confirm_all=True).events, 2)

    def test_the_tag_of_a_command_is_refused_beside_other_tags_also_if_it_was_never_read(self):
        self.stream.append([Event("moved", ["account:7", "command:unseen"], "Oslo")])
        for tags in [["command:unseen", "account:7"], ["account:7", "command:"], ["command:unseen", "command:b"]]:
            for options in [{}, {"dry_run": True}, {"confirm_all": True}]:
                error = self.assert_fails("invalid", self.stream.erase, [*BOB, {"tags": tags}], **options)
                self.assertIn("positions", str(error))
        self.stream.erase([{"types": ["moved"], "tags": ["command:unseen", "command:unseen"]}])
        self.assertEqual(self.data(), ["Bob", 70, "Ann", None])

    def test_a_bad_erasure_is_named_and_erases_nothing(self):
        for error, text, action in [
            (TypeError, "either a query or positions", self.stream.erase),
            (TypeError, "either a query or positions", lambda: self.stream.erase(BOB, positions=[0])),
            (TypeError, "True or False", lambda: self.stream.erase(BOB, dry_run=None)),
            (
                TypeError,
                "item of a query",
                lambda: self.stream.erase([{"tags": ["account:7"], "type": ["registered"]}]),
            ),
            (ValueError, "position must be", lambda: self.stream.erase(positions=[-1])),
            (LeatError, "no position 3", lambda: self.stream.erase(positions=[0, 3])),
            (LeatError, "got 0", lambda: self.stream.erase(positions=[])),
        ]:
            self.assertRaisesRegex(error, text, action)
        self.assertEqual(self.data(), ["Bob", 70, "Ann"])

    def test_an_erasure_goes_on_for_as_long_as_it_advances(self):
        with (
            attempts(2),
            first_answers(unfinished(0), unfinished(1), LeatError("down", 503), unfinished(1), unfinished(2)),
        ):
            self.assertTrue(self.stream.erase(BOB).is_complete)
        self.assertEqual(self.data(), [None, None, "Ann"])

    def test_an_erasure_that_may_have_begun_is_reported_as_incomplete(self):
        silent, revoked = LeatError("silent"), LeatError("revoked", 401)
        for answers in [[unfinished(1)] * 3, [silent] * 2, [unfinished(1), revoked], [silent, revoked]]:
            with attempts(2), first_answers(*answers):
                self.assert_fails("erasure_incomplete", self.stream.erase, BOB)

    def test_an_erasure_that_has_found_no_server_has_not_begun(self):
        with attempts(2), first_answers(*[NotSentError("refused")] * 2):
            self.assert_fails("no_answer", self.stream.erase, BOB)

    def test_an_erasure_that_searches_a_part_again_still_advances(self):
        with attempts(2), first_answers(*map(unfinished, [9, 1, 2, 3])):
            self.assertTrue(self.stream.erase(BOB).is_complete)

    def test_a_dry_run_that_has_run_out_of_time_is_not_repeated(self):
        with first_answers(unfinished(1)):
            self.assertFalse(self.stream.erase(BOB, dry_run=True).is_complete)

    @needs_leat
    def test_an_erasure_without_the_permission_is_a_plain_refusal(self):
        scope = {"basins": {"exact": self.basin}, "streams": {"exact": "shop"}, "ops": ["read", "append"]}
        token = call("POST", "access-tokens", {"id": self.basin, "scope": scope})["access_token"]
        self.assert_fails("permission_denied", self.new_stream(token=token).erase, BOB)


@everywhere
class Links(Bank):
    def test_a_link_has_its_stream_and_its_end(self):
        link = self.stream.link(BOB, expires_in=timedelta(days=30))
        appended_at = datetime.fromtimestamp(self.stream.last().timestamp / 1_000, UTC)
        lifetime = datetime.fromisoformat(link.expires_at) - appended_at
        self.assertEqual((link.basin, link.stream, round(lifetime / timedelta(days=1))), (self.basin, "shop", 30))
        for seconds in [0, 30 * 24 * 3_600 + 1]:
            self.assert_fails("invalid", self.stream.link, BOB, expires_in=seconds)

    def test_a_link_for_all_events_is_refused(self):
        for query in [[], [*BOB, {}]]:
            self.assertRaisesRegex(ValueError, "would read all events", self.stream.link, query)

    @needs_leat
    def test_a_link_reads_only_the_events_of_its_query(self):
        link = self.stream.link(BOB)
        route = f"{link.url}/v1/streams/shop/events?basin={link.basin}&link={link.link}"
        for url in [link.events_url, route]:
            with urlopen(url) as response:
                self.assertEqual([event["data"] for event in json.load(response)["events"]], ["Bob", 70])
        with self.assertRaises(HTTPError) as raised:
            urlopen(f"{route}&tag=account:3")
        with raised.exception as refusal:
            self.assertEqual(refusal.code, 403)
