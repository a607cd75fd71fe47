import unittest

import page
from faults import retried
from leat_events import Event

bank = page.bank = page.test_bank


class Commands(unittest.TestCase):
    def test_a_retried_withdrawal_of_the_whole_balance_succeeds_once(self):
        self.assertTrue(retried(page.handle, "c-18", {"account": 2, "cents": 100}).is_repeat)
        self.assertEqual(bank.state(page.balance(2)), 0)

    def test_a_retried_bonus_is_granted_once(self):
        bank.append([Event("deposited", ["account:1"], {"cents": 500})])
        retried(bank.decide, (page.bonuses, page.got_bonus, page.balance(1)), page.grant_bonus)
        self.assertEqual(bank.state(page.balance(1)), 550)


unittest.main(buffer=True)
