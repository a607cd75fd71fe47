import unittest
from datetime import UTC, datetime
from unittest.mock import patch

import page
from faults import Deliveries, delete_stream, feed_on_server, retried, types_of
from leat_events import Event

store, bank = page.store, page.bank
TRANSFER = {"id": "t3", "from": "ann", "to": "bob", "cents": 1}


def balances_of(*names):
    return [page.account(name).state(page.balance) for name in names]


class Wallet(unittest.TestCase):
    def test_money_moves_once_also_if_a_refunded_transfer_comes_again_after_its_account_is_opened(self):
        cursor = bank.read().cursor
        retried(page.open_account, "cleo", 500)
        retried(page.open_account, "dan", 0)
        self.assertTrue(retried(page.send, {"id": "t1", "from": "cleo", "to": "late", "cents": 200}))
        self.assertTrue(retried(page.send, {"id": "t2", "from": "cleo", "to": "dan", "cents": 300}))
        store.advance(2 * page.DAY)
        deliveries = Deliveries(store, list(page.reactions), page.handler)
        deliveries.run()
        page.open_account("late", 0)
        deliveries.replay()
        self.assertEqual(balances_of("cleo", "dan", "late"), [200, 300, 0])
        self.assertEqual(len(bank.read([{"types": ["cleared", "flagged"]}], after=cursor).events), 2)
        total = bank.select(page.entries, lambda db: db.execute("SELECT sum(cents) FROM entries").fetchone()[0])
        self.assertEqual(total, 1_500)

    def test_a_transfer_that_the_saga_could_not_finish_is_refused(self):
        for flaw in [{"cents": -1}, {"cents": 0.5}, {"to": "x" * 600}]:
            self.assertRaises(ValueError, page.send, TRANSFER | flaw)
        self.assertEqual(balances_of("ann", "bob"), [1_000, 0])

    def test_an_event_of_another_type_moves_no_money(self):
        bank.subscribe("quotes", url=page.url, query=[{"types": ["quoted"]}])
        page.account("ann").append([Event("quoted", data=TRANSFER)])
        for reaction in page.reactions.values():
            handler = bank.wsgi_handler({"quotes": reaction})
            self.assertRaisesRegex(RuntimeError, "status=503", store.deliver, "quotes", handler)
        self.assertEqual(balances_of("ann", "bob"), [1_000, 0])


def react(reaction, event_type):
    for event in 2 * page.bank.read([{"types": [event_type]}]).events:
        retried(reaction, event, None)


class DeletedAccounts(unittest.TestCase):
    def move_to_server(self, basin):
        self.enterContext(patch.object(page, "bank", self.enterContext(feed_on_server(basin))))

    def test_the_timer_of_a_deleted_account_reviews_neither_it_nor_a_new_account_of_its_name(self):
        self.move_to_server("deletions")
        for name in ["deleted", "reused", "kept"]:
            page.open_account(name, 100)
            page.send({"id": "t1", "from": name, "to": "bob", "cents": 100})
        delete_stream("deletions", "account-deleted")
        delete_stream("deletions", "account-reused")
        page.open_account("reused", 100)
        # The new timer has the position of the old one, and is due a day after it.
        data = {"id": "t2", "from": "reused", "to": "bob", "cents": 1}
        timer = Event("review-due", data=data, due_at=datetime.now(UTC) + 2 * page.DAY)
        page.account("reused").append([Event("sent", data=data), timer])

        react(page.review, "review-due")
        self.assertEqual(types_of(page.account("deleted")), [])
        self.assertEqual(types_of(page.account("kept")), ["opened", "sent", "review-due", "flagged"])
        reviews = page.account("reused").read([{"types": ["cleared", "flagged"]}]).events
        self.assertEqual([review.data["id"] for review in reviews], ["t2"])

    def test_the_search_finds_credits_and_refunds_whose_debit_is_only_in_the_feed(self):
        self.move_to_server("restores")
        for name in ["ann", "bob", "cleo", "dan"]:
            page.open_account(name, 100)
        page.send({"id": "t1", "from": "ann", "to": "bob", "cents": 1})
        page.send({"id": "t2", "from": "ann", "to": "nobody", "cents": 1})
        page.send({"id": "t3", "from": "ann", "to": "dan", "cents": 1})
        page.send({"id": "t1", "from": "cleo", "to": "bob", "cents": 1})
        react(page.credit, "sent")
        # As after a restore, these accounts lack their newest events. So t3 has neither a debit nor a credit.
        for name in ["ann", "dan"]:
            delete_stream("restores", f"account-{name}")
            page.open_account(name, 100)
        react(page.refund, "rejected")
        self.assertCountEqual(page.credits_without_debit(), ["ann:t1", "ann:t2"])


unittest.main(buffer=True)
