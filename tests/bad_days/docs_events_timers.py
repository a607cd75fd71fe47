import unittest
from datetime import UTC, datetime
from unittest.mock import patch

import page
from faults import Deliveries, delete_stream, feed_on_server, retried, types_of
from leat_events import Event

store, shop = page.store, page.shop


def timer(days, *tags):
    return Event("renewal-due", list(tags), due_at=store.now() + days * page.DAY)


def let_pass(days):
    deliveries = Deliveries(store, ["renewals"], shop.wsgi_handler({"renewals": page.renew}))
    store.advance(days * page.DAY)
    deliveries.run()
    deliveries.replay()


class Renewals(unittest.TestCase):
    def test_a_move_that_arrives_after_the_termination_does_not_revive_the_contract(self):
        shop.append([Event("terminated", ["contract:8"]), timer(1, "contract:8")])
        let_pass(65)
        self.assertEqual(types_of(shop, "contract:8"), ["terminated", "renewal-due"])

    def test_each_period_is_renewed_once_and_timers_without_a_time_or_a_contract_are_parked(self):
        last = shop.append([timer(30, "contract:9"), Event("renewal-due", ["contract:10"]), timer(1)]).last
        let_pass(65)
        self.assertEqual(types_of(shop, "contract:9").count("renewed"), 2)
        self.assertEqual(store.parked("renewals"), [last - 1, last])

    def test_in_a_feed_the_timer_of_a_deleted_stream_renews_neither_it_nor_a_new_contract_of_its_name(self):
        feed = self.enterContext(feed_on_server("contracts"))
        self.enterContext(patch.object(page, "shop", feed))

        def sign(name, days):
            renewal = Event("renewal-due", ["contract:1"], due_at=datetime.now(UTC) + days * page.DAY)
            feed.for_stream(name).append([Event("signed"), renewal])

        for name in ["deleted", "reused", "kept"]:
            sign(name, 1)
        timers = feed.read([{"types": ["renewal-due"]}]).events
        delete_stream("contracts", "deleted")
        delete_stream("contracts", "reused")
        sign("reused", 30)

        for due in 2 * timers:
            retried(page.renew, due, None)
        self.assertEqual(types_of(feed.for_stream("deleted")), [])
        self.assertEqual(types_of(feed.for_stream("reused")), ["signed", "renewal-due"])
        self.assertEqual(types_of(feed.for_stream("kept")), ["signed", "renewal-due", "renewed", "renewal-due"])


unittest.main(buffer=True)
