import unittest

import page
from faults import retried, types_of
from leat_events import EventStream, MemoryStore


class Bookings(unittest.TestCase):
    def test_a_retried_booking_succeeds_with_one_seat_also_if_that_is_the_last(self):
        page.hall = EventStream(MemoryStore(), "concert-hall", "shows")
        page.hall.set_up()
        for guest in ["g1", "g2"]:
            self.assertTrue(retried(page.book, guest))
            self.assertEqual(types_of(page.hall, f"guest:{guest}"), ["booked"])


unittest.main(buffer=True)
