"""Views on a stream that loses its start. A real trim takes ten seconds, so only the nightly job runs this."""

import logging
import time

from places import ViewCase, joined
from support import WAIT_SECONDS, methods, recorded_requests

from leat_events import LeatError


class Trims(ViewCase):
    def test_events_that_are_gone_empty_a_view_unless_it_does_without_them(self):
        strict, lenient, behind = self.view(), self.view("lenient", from_="oldest"), self.view("late", from_="oldest")
        self.stream.append(joined("ann"))
        self.names(behind)
        self.stream.append(joined("bob", "eve"))
        self.assertEqual(self.names(strict), self.names(lenient))
        self.post("shop", "records", {"records": [{"headers": [["", "trim"]], "body": (2).to_bytes(8).decode()}]})
        # A trim takes effect after ten seconds.
        with self.assertRaisesRegex(LeatError, "trimmed"):
            for _ in range(WAIT_SECONDS):
                self.stream.read()
                time.sleep(1)
        self.assert_fails("events_gone", self.names, strict)
        self.assertEqual(self.stored_names(strict), "")
        self.stream.append(joined(*"abcdefghijkl"))
        self.stream.erase(positions=[2])
        with recorded_requests() as requests, self.assertLogs("leat_events", logging.WARNING):
            self.assertEqual(self.names(lenient)[:3], ["ann", "bob", "a"])
            self.assertEqual(self.names(behind)[0], "a")
        self.assertNotIn("PUT", methods(requests))
