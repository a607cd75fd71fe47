import unittest

import page
from faults import Deliveries, retried
from leat_events import Event

store, bank = page.store, page.bank
TRANSFER = {"id": "t3", "from": "ann", "to": "bob", "cents": 1}


def balances_of(*names):
    return [page.account(name).state(page.balance) for name in names]


class Wallet(unittest.TestCase):
    def test_money_moves_once_also_if_a_refunded_transfer_comes_again_after_its_account_is_opened(self):
        retried(page.open_account, "cleo", 500)
        retried(page.open_account, "dan", 0)
        self.assertTrue(retried(page.send, {"id": "t1", "from": "cleo", "to": "late", "cents": 200}))
        self.assertTrue(retried(page.send, {"id": "t2", "from": "cleo", "to": "dan", "cents": 300}))
        deliveries = Deliveries(store, list(page.reactions), page.handler)
        deliveries.run()
        page.open_account("late", 0)
        deliveries.replay()
        self.assertEqual(balances_of("cleo", "dan", "late"), [200, 300, 0])
        total = bank.select(page.entries, lambda db: db.execute("SELECT sum(cents) FROM entries").fetchone()[0])
        self.assertEqual(total, 1_500)

    def test_a_transfer_that_the_saga_could_not_finish_is_refused(self):
        for flaw in [{"cents": -1}, {"cents": 0.5}, {"to": "x" * 600}]:
            self.assertRaises(ValueError, page.send, TRANSFER | flaw)
        self.assertEqual(balances_of("ann", "bob"), [700, 300])

    def test_an_event_of_another_type_moves_no_money(self):
        bank.subscribe("quotes", url=page.url, query=[{"types": ["quoted"]}])
        page.account("ann").append([Event("quoted", data=TRANSFER)])
        for reaction in page.reactions.values():
            handler = bank.wsgi_handler({"quotes": reaction})
            self.assertRaisesRegex(RuntimeError, "status=503", store.deliver, "quotes", handler)
        self.assertEqual(balances_of("ann", "bob"), [700, 300])


unittest.main(buffer=True)
