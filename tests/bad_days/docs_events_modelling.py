import unittest

import page
from faults import retried, types_of
from leat_events import LeatError


class UniqueValues(unittest.TestCase):
    def test_a_registration_accepts_its_own_retry_and_no_other_customer(self):
        retried(page.register, 9, "bob@example.com")
        self.assertRaises(LeatError, page.register, 10, "bob@example.com")
        self.assertEqual(types_of(page.shop, "customer:9"), ["registered"])


unittest.main(buffer=True)
