import unittest

import page
from faults import retried, types_of
from leat_events import Event


class Readme(unittest.TestCase):
    def test_a_retried_booking_succeeds_with_one_seat(self):
        self.assertTrue(retried(page.book, 2, "ann", "b5"))
        self.assertEqual(types_of(page.cinema, "show:2"), ["booked"])

    def test_a_payment_that_comes_again_is_mailed_once(self):
        page.shop.append([Event("paid", ["order:2"], 2)])
        retried(page.mail, page.shop.last(), None)
        self.assertEqual(types_of(page.shop, "order:2"), ["paid", "mailed"])


unittest.main(buffer=True)
