import json
import unittest
from unittest.mock import patch

import page
from faults import retried, types_of
from leat_events import LeatError


def reading(meter, at, kwh=1):
    return json.dumps({"meter": meter, "at": str(at), "kwh": kwh})


def failures_of(bodies):
    records = [{"messageId": str(index), "body": body} for index, body in enumerate(bodies)]
    return [failure["itemIdentifier"] for failure in page.handler({"Records": records}, None)["batchItemFailures"]]


BAD_BODIES = {
    "corrected": reading("m1", "10:00", 30),
    "truncated": '{"meter":',
    "null": "null",
    "incomplete": '{"kwh":1}',
    "infinite": '{"meter":"m1","at":"11:00","kwh":1e999}',
    "overlong": reading("m" * 600, "11:00"),
    "garbled": reading("\ud800", "11:00"),
    "nested": "[" * 10_000,
}


class Handler(unittest.TestCase):
    def test_a_bad_message_fails_alone(self):
        for kind, bad in BAD_BODIES.items():
            with self.subTest(kind):
                bodies = [reading(kind, 1), bad, reading(kind, 2), reading(kind, 1)]
                self.assertEqual(retried(failures_of, bodies), ["1"])
                self.assertEqual(types_of(page.readings, f"meter:{kind}"), ["read", "read"])

    def test_a_batch_that_is_too_large_for_one_append_is_stored(self):
        self.assertEqual(failures_of([reading("busy", at) for at in range(1_001)]), [])
        self.assertEqual(len(types_of(page.readings, "meter:busy")), 1_001)

    def test_an_outage_fails_the_batch_at_once_and_a_batch_without_readings_sends_nothing(self):
        with patch.object(page.readings, "append_skipping_stored", side_effect=LeatError("Leat is down")) as append:
            self.assertRaises(LeatError, failures_of, [reading("m2", 1), reading("m2", 2)])
            self.assertEqual(failures_of([]), [])
            self.assertEqual(failures_of(["{"]), ["0"])
        append.assert_called_once()


unittest.main(buffer=True)
