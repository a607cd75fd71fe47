import asyncio
import unittest

import page
from faults import retried, types_of
from leat_events import EventStream, MemoryStore


class Commands(unittest.TestCase):
    def test_each_step_of_the_first_order_accepts_its_own_retry(self):
        store, connect = MemoryStore(), page.connect
        page.connect = lambda _url: connect(store)
        retried(lambda: asyncio.run(page.main()))
        shop = EventStream(store, page.BASIN, page.STREAM)
        self.assertEqual(types_of(shop), ["registered", "scheduled", "ordered", "paid"])


unittest.main(buffer=True)
