"""The unit tests of the shop. They need no server."""

import asyncio
import logging
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from unittest import IsolatedAsyncioTestCase
from unittest.mock import patch

from leat_events import AsyncEventStream, Event, MemoryStore, UnavailableError

from commands import RefusalError, forget, order, pay, register, schedule
from events import PAID, REMINDER_DUE, SHOP, Announced, Price, Ticket
from models import Seats, seats_of
from pages import PROGRAMME, orders_of
from reactions import reactions, subscribe
from reminders import announce, list_guests

KEY = "a key for tests"
TO_PAY = timedelta(minutes=15)


def ticket(order="o1", customer="c1"):
    return Ticket(order, "jazz", customer)


class Shop(IsolatedAsyncioTestCase):
    async def open_shop(self, seats):
        self.store = MemoryStore()
        self.shop = AsyncEventStream(self.store, "unit-tests", "shop", events=SHOP, erased="skip")
        self.mails = []
        self.mail_errors = {}
        await self.shop.set_up()
        await subscribe(self.shop, "https://shop.example/hook")
        await schedule(self.shop, "jazz", seats, Price(2_500, "EUR"))
        await register(self.shop, "c1", "c1@example.com", KEY)
        return self.shop

    async def send_mail(self, mail):
        if mail.to in self.mail_errors:
            raise OSError(self.mail_errors[mail.to])
        self.mails.append(mail)

    async def deliver(self):
        handler = self.shop.asgi_handler(reactions(self.shop, self.send_mail))
        await self.store.deliver_async(["mails", "deadlines", "reminders"], handler)

    async def free_seats(self):
        return (await self.shop.state(seats_of("jazz"))).free

    async def test_scheduling_a_show_can_be_retried_but_cannot_change_it(self):
        shop = await self.open_shop(1)
        await order(shop, ticket())
        await schedule(shop, "jazz", 1, Price(2_500, "EUR"))
        for seats, cents in [(2, 2_500), (1, 1)]:
            with self.assertRaisesRegex(RefusalError, "scheduled already"):
                await schedule(shop, "jazz", seats, Price(cents, "EUR"))
        self.assertEqual(await self.free_seats(), 0)

    async def test_an_unpaid_order_is_cancelled_after_15_minutes(self):
        shop = await self.open_shop(1)
        await order(shop, ticket())
        self.store.advance(TO_PAY)
        await self.deliver()
        with self.assertRaisesRegex(RefusalError, "is cancelled"):
            await pay(shop, "o1")
        self.assertEqual(await self.free_seats(), 1)

    async def test_an_order_that_is_paid_in_time_gets_one_mail_and_keeps_its_seat(self):
        shop = await self.open_shop(1)
        await order(shop, ticket())
        self.store.advance(TO_PAY - timedelta(milliseconds=1))
        await self.deliver()
        await asyncio.gather(pay(shop, "o1"), pay(shop, "o1"))
        self.store.advance(timedelta(milliseconds=1))
        await self.deliver()
        self.assertEqual([mail.to for mail in self.mails], ["c1@example.com"])
        self.assertEqual(await self.free_seats(), 0)

    async def test_events_that_arrive_twice_are_mailed_once_and_cancel_an_order_once(self):
        shop = await self.open_shop(2)
        for name in ["o1", "o2"]:
            await order(shop, ticket(name))
        await pay(shop, "o1")
        self.store.advance(TO_PAY)
        handler = shop.lambda_handler(reactions(shop, self.send_mail))

        def twice(headers, body):
            event = {"requestContext": {}, "headers": headers, "body": body.decode()}
            handler(event)
            return handler(event)

        for subscription in ["mails", "deadlines"]:
            await asyncio.to_thread(self.store.deliver, subscription, twice)
        batch = await shop.read([{"types": ["mailed", "cancelled"]}])
        self.assertEqual([event.type for event in batch.events], ["mailed", "cancelled"])
        self.assertEqual([mail.idempotency_key for mail in self.mails], ["mailed:o1"])

    async def test_a_guest_is_reminded_once_on_the_day_before_a_show_that_was_moved(self):
        shop = await self.open_shop(2)
        for name in ["o1", "o2"]:
            await order(shop, ticket(name))
        await pay(shop, "o1")
        for days in [3, 5]:
            await announce(shop, "jazz", self.store.now() + timedelta(days), f"request-{days}")
        for days, mails in [(3.5, 1), (1, 2)]:
            self.store.advance(timedelta(days))
            await self.deliver()
            self.assertEqual(len(self.mails), mails)
        await shop.unsubscribe("reminders")
        query = [{"types": ["announced", "reminder-due"]}]
        await shop.subscribe("reminders", url="https://shop.example/hook", query=query, when="due", start=0)
        await self.deliver()
        self.assertEqual(len(self.mails), 2)

    async def test_two_deliveries_of_an_announcement_that_overlap_list_each_guest_once(self):
        shop = await self.open_shop(1)
        start = Announced("jazz", datetime(2040, 5, 2, 20, tzinfo=UTC))
        await order(shop, ticket())
        await pay(shop, "o1")
        await announce(shop, "jazz", start.starts_at, "request-1")
        await asyncio.gather(list_guests(shop, start), list_guests(shop, start))
        self.assertEqual(len((await shop.read(REMINDER_DUE.query())).events), 1)

    async def test_a_replay_mails_no_ticket_again(self):
        shop = await self.open_shop(1)
        await order(shop, ticket())
        await pay(shop, "o1")
        await self.deliver()
        await shop.unsubscribe("mails")
        await shop.subscribe("mails", url="https://shop.example/hook", query=PAID.query(), start=0)
        await self.deliver()
        self.assertEqual([mail.to for mail in self.mails], ["c1@example.com"])

    async def test_a_refused_address_parks_its_own_ticket_and_an_outage_of_the_mail_service_none(self):
        shop = await self.open_shop(2)
        await register(shop, "c2", "c2@example.com", KEY)
        for customer in ["c1", "c2"]:
            await order(shop, ticket(customer, customer))
            await pay(shop, customer)
        self.mail_errors["c1@example.com"] = "421 try again later"
        with self.assertLogs("leat_events", logging.ERROR), self.assertRaisesRegex(RuntimeError, "503"):
            await self.deliver()
        self.assertEqual(self.store.parked("mails"), [])
        self.mail_errors["c1@example.com"] = "550 no mailbox c1@example.com"
        with self.assertLogs("leat_events", logging.ERROR) as log:
            await self.deliver()
        self.assertNotIn("no mailbox", "".join(log.output))
        payment = await shop.last(PAID.query("customer:c1"))
        self.assertEqual(self.store.parked("mails"), [payment.position])
        self.assertEqual([mail.to for mail in self.mails], ["c2@example.com"])

    async def test_a_mail_service_that_hangs_is_an_outage(self):
        shop = await self.open_shop(1)
        await order(shop, ticket())
        await pay(shop, "o1")
        handler = shop.asgi_handler(reactions(shop, lambda _: asyncio.Future()))
        self.enterContext(patch("reactions.MAIL_TIMEOUT_SECONDS", 0))
        with self.assertLogs("leat_events", logging.ERROR), self.assertRaisesRegex(RuntimeError, "503"):
            await self.store.deliver_async("mails", handler)

    async def test_a_mail_ends_with_its_call(self):
        shop = await self.open_shop(1)
        await order(shop, ticket())
        await pay(shop, "o1")
        self.enterContext(patch("reactions.MAIL_TIMEOUT_SECONDS", 3_600))
        payment = await shop.last([{"types": ["paid"]}])
        mail_ticket = reactions(shop, lambda _: asyncio.Future())["mails"]
        with self.assertRaises(UnavailableError):
            await asyncio.wait_for(mail_ticket(payment, SimpleNamespace(seconds_left=0)), 120)

    async def test_50_buyers_at_once_get_exactly_the_20_seats(self):
        shop = await self.open_shop(20)

        async def buy(customer):
            await register(shop, customer, f"{customer}@example.com", KEY)
            await order(shop, ticket(customer, customer))

        outcomes = await asyncio.gather(*(buy(f"buyer{number}") for number in range(50)), return_exceptions=True)
        self.assertEqual([str(error) for error in outcomes if error], ["jazz is sold out"] * 30)

    async def test_a_customer_gets_two_tickets_and_a_repeated_order_counts_once(self):
        shop = await self.open_shop(9)
        for name in ["o1", "o1", "o2"]:
            await order(shop, ticket(name))
        with self.assertRaisesRegex(RefusalError, "2 tickets already"):
            await order(shop, ticket("o3"))
        newest, oldest = await orders_of(shop, "c1")
        self.assertEqual(await orders_of(shop, "c1", newest.position), [oldest])

    async def test_a_forgotten_customer_frees_the_address_gets_no_mail_and_keeps_the_seat(self):
        shop = await self.open_shop(1)
        with self.assertRaisesRegex(RefusalError, "registered already"):
            await register(shop, "c2", " C1@example.com", KEY)
        await order(shop, ticket())
        await pay(shop, "o1")
        await forget(shop, "c1")
        await self.deliver()
        await register(shop, "c2", "c1@example.com", KEY)
        self.assertEqual(self.mails, [])
        with self.assertRaisesRegex(RefusalError, "sold out"):
            await order(shop, ticket("o2", "c2"))

    async def test_a_show_in_the_first_schema_has_a_price_in_euros(self):
        shop = await self.open_shop(1)
        first_shop = AsyncEventStream(self.store, "unit-tests", "shop")
        await first_shop.append([Event("scheduled", ["show:folk"], {"show": "folk", "seats": 1, "cents": 900})])
        self.assertEqual(await shop.state(seats_of("folk")), Seats(1, Price(900, "EUR")))
        self.assertEqual((await shop.state(PROGRAMME))["folk"], Price(900, "EUR"))
