import unittest
from unittest.mock import Mock

import page
from faults import Deliveries, types_of
from leat_events import Event, EventStream, UnavailableError

store = page.store
shop = page.shop = EventStream(store, "ticket-shop", "shop", erased="skip")
handler = shop.wsgi_handler({"mails": page.mail, "checkout": page.check_out})


def paid(order):
    return Event("paid", [f"order:{order}"], order)


class Mails(unittest.TestCase):
    def setUp(self):
        shop.unsubscribe("mails")
        shop.subscribe("mails", url=page.url, query=[{"types": ["paid"]}])

    def test_each_mail_is_sent_once_and_only_a_refused_one_is_parked(self):
        sent = []

        def send_mail(key, timeout):
            if key == "mailed:11":
                return 422
            if key == "mailed:14":
                return 413
            sent.append((key, timeout <= 10))
            return 200

        page.send_mail = send_mail
        first = shop.append([paid(10), paid(11), paid(14), paid(12)]).first
        deliveries = Deliveries(store, ["mails"], handler)
        deliveries.run()
        deliveries.replay()
        self.assertEqual(sent, [("mailed:10", True), ("mailed:12", True)])
        self.assertEqual(store.parked("mails"), [first + 1, first + 2])

    def test_no_failure_of_the_mail_service_counts_against_the_event(self):
        shop.append([paid(13)])
        failures = [ConnectionRefusedError(), TimeoutError(), 401, 403, 408, 429, 500]
        page.send_mail = Mock(side_effect=[*failures, 200])
        for _ in failures:
            self.assertRaisesRegex(RuntimeError, "status=503", store.deliver, "mails", handler)
        store.deliver("mails", handler)
        self.assertEqual(types_of(shop, "order:13"), ["paid", "mailed"])


class Reactions(unittest.TestCase):
    def test_each_step_of_the_saga_keeps_its_first_outcome(self):
        shop.append([Event("reserved", [f"order:{order}"], order) for order in [20, 21]])
        page.charge = Mock(side_effect=[OSError("no connection"), "declined", "charged"])
        self.assertRaisesRegex(RuntimeError, "no connection", store.deliver, "checkout", handler)
        deliveries = Deliveries(store, ["checkout"], handler)
        deliveries.run()
        deliveries.replay()
        self.assertEqual(types_of(shop, "order:20"), ["reserved", "declined", "released"])
        self.assertEqual(types_of(shop, "order:21"), ["reserved", "charged"])

    def test_no_reaction_acknowledges_a_type_that_it_does_not_know(self):
        for reaction in [page.welcome, page.mail, page.check_out]:
            self.assertRaises(UnavailableError, reaction, Event("new"), None)


unittest.main(buffer=True)
