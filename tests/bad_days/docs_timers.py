import unittest

import page
from faults import Deliveries, types_of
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


unittest.main(buffer=True)
