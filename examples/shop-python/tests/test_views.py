"""The tests of the shop's views. They run in memory, unless SHOP_TEST_URL names a server."""

import os
from unittest import IsolatedAsyncioTestCase
from uuid import uuid4

from leat_events import AsyncEventStream, MemoryStore

from commands import forget, order, pay, register, schedule
from events import SHOP, Price, Ticket
from views import CUSTOMERS, REVENUE, SPENDING, best_customers, revenue_of_shows, search_customers


class Views(IsolatedAsyncioTestCase):
    async def connect(self):
        token = os.environ.get("LEAT_TOKEN")
        shop = AsyncEventStream(self.store, self.basin, "shop", token=token, events=SHOP, erased="skip")
        return await self.enterAsyncContext(shop)

    async def asyncSetUp(self):
        self.store = os.environ.get("SHOP_TEST_URL") or MemoryStore()
        self.basin = f"shop-views-{uuid4().hex[:8]}"
        self.shop = await self.connect()
        await self.shop.set_up()

    async def test_paid_orders_count_for_their_customer_and_show(self):
        shop = self.shop
        for show, cents in [("jazz", 2_500), ("folk", 900)]:
            await schedule(shop, show, 9, Price(cents, "EUR"))
        for customer in ["ann", "bob"]:
            await register(shop, customer, f"{customer}@example.com", "a key")
        for name, show, customer in [("o1", "jazz", "ann"), ("o2", "jazz", "bob"), ("o3", "folk", "bob")]:
            await order(shop, Ticket(name, show, customer))
            await pay(shop, name)
        await order(shop, Ticket("unpaid", "jazz", "ann"))
        best = [(row["customer"], row["cents"]) for row in await best_customers(shop)]
        self.assertEqual(best, [("bob", 3_400), ("ann", 2_500)])
        revenue = [(row["show"], row["cents"]) for row in await revenue_of_shows(shop)]
        self.assertEqual(revenue, [("folk", 900), ("jazz", 5_000)])
        await shop.check_view(SPENDING)
        await shop.check_view(REVENUE)

    async def test_a_forgotten_customer_leaves_the_search_also_in_a_process_that_began_with_a_copy(self):
        for number in range(11):
            await register(self.shop, f"c{number}", f"c{number}@example.com", "a key")
        clients = [self.shop, await self.connect()]
        for shop in clients:
            self.assertEqual([row["customer"] for row in await search_customers(shop, "C1")], ["c10", "c1"])
        await forget(self.shop, "c1")
        for shop in clients:
            self.assertEqual(await search_customers(shop, "C1"), [{"customer": "c10", "email": "c10@example.com"}])
            await shop.check_view(CUSTOMERS)

    async def test_forgetting_a_customer_in_a_new_process_leaves_a_copy_of_the_search(self):
        for number in range(11):
            await register(self.shop, f"c{number}", f"c{number}@example.com", "a key")
        await search_customers(self.shop, "c1")
        other = await self.connect()
        await forget(other, "c1")
        status = await other.view_status(CUSTOMERS)
        self.assertEqual(status.copy.position, status.head)
