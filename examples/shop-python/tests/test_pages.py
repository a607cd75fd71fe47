"""The tests of the pages. They need no server."""

import asyncio
import re
import time
from dataclasses import replace
from datetime import UTC, datetime
from unittest import IsolatedAsyncioTestCase
from unittest.mock import patch

from httpx2 import ASGITransport, AsyncClient
from leat_events import LeatError, MemoryStore

import staff
from app import create_app
from dependencies import Settings
from events import ANNOUNCED, ORDERED
from services import connect

SETTINGS = Settings("https://leat.example/", "a hash key", "a cookie key", "a password")
SITE = "https://shop.example"


class Pages(IsolatedAsyncioTestCase):
    async def asyncSetUp(self):
        asyncio.get_running_loop().set_debug(False)
        self.shop = await self.enterAsyncContext(connect(MemoryStore()))
        await self.shop.set_up()
        self.app = create_app(self.shop, SETTINGS)
        self.clerk = self.browser()
        await self.submit(self.clerk, "/staff/login", password="a password")
        await self.submit(self.clerk, "/staff/shows", show="jazz", seats=2, cents=2_500)
        self.ann = self.browser()
        await self.submit(self.ann, "/register", email="ann@example.com")
        await self.submit(self.ann, "/orders", show="jazz", order="o1")

    def browser(self, **cookies):
        return AsyncClient(transport=ASGITransport(self.app), base_url=SITE, headers={"origin": SITE}, cookies=cookies)

    async def submit(self, browser, path, **fields):
        self.expect(await browser.post(path, data=fields), 303, "")

    def expect(self, response, status, text):
        self.assertEqual(response.status_code, status, response.text)
        self.assertIn(text, response.text)

    async def test_a_ticket_that_is_ordered_and_paid_twice_counts_once(self):
        for _ in range(2):
            await self.submit(self.ann, "/orders", show="jazz", order="o1")
            await self.submit(self.ann, "/orders/o1/payment")
        self.expect(await self.ann.get("/orders/o1"), 200, ">paid</strong>")
        self.expect(await self.ann.get("/"), 200, "1 free")
        self.expect(await self.clerk.get("/staff"), 200, "1 paid")

    async def test_an_order_shows_its_deadline_until_it_is_paid(self):
        event = await self.shop.last(ORDERED.query())
        with patch("visitors.SECONDS_TO_PAY", 60):
            unpaid = await self.ann.get("/orders/o1")
        deadline = datetime.fromisoformat(re.search(r'Pay by <time datetime="(.+?)"', unpaid.text)[1])
        self.assertEqual(round(deadline.timestamp() * 1_000), event.timestamp + 60_000)
        await self.submit(self.ann, "/orders/o1/payment")
        self.assertNotIn("Pay by", (await self.ann.get("/orders/o1")).text)

    async def test_a_sold_out_show_has_no_button(self):
        self.expect(await self.ann.get("/"), 200, "<button>Order")
        await self.submit(self.ann, "/orders", show="jazz", order="o2")
        shows = await self.ann.get("/")
        self.expect(shows, 200, "Sold out")
        self.assertNotIn("<button>Order", shows.text)

    async def test_nobody_else_sees_or_pays_an_order(self):
        bob = self.browser()
        await self.submit(bob, "/register", email="bob@example.com")
        self.expect(await bob.get("/orders/o1"), 404, "no such order")
        self.expect(await bob.post("/orders/o1/payment"), 404, "no such order")
        self.expect(await bob.post("/orders", data={"show": "jazz", "order": "o1"}), 409, "another order")
        self.expect(await bob.get("/orders"), 200, "There are no orders")

    async def test_a_full_page_of_orders_leads_to_the_older_ones(self):
        await self.submit(self.ann, "/orders", show="jazz", order="o2")
        with patch("pages.PAGE_ORDERS", 1), patch("visitors.PAGE_ORDERS", 1):
            newest = await self.ann.get("/orders")
            older = await self.ann.get(re.search(r"/orders\?before=\d+", newest.text)[0])
        self.expect(newest, 200, "/orders/o2")
        self.expect(older, 200, "/orders/o1")

    async def test_the_first_page_has_the_ten_newest_shows(self):
        for number in range(10):
            await self.submit(self.clerk, "/staff/shows", show=f"folk {number}", seats=1, cents=1)
        self.expect(await self.clerk.get("/staff"), 200, "Newest show: folk 9")
        newest = await self.ann.get("/")
        self.assertEqual(re.findall(r"<td>folk (\d)", newest.text), list("9876543210"))
        self.assertNotIn("jazz", newest.text)
        self.expect(await self.ann.get(re.search(r"/\?before=\d+", newest.text)[0]), 200, "jazz")

    async def test_each_route_of_the_staff_needs_the_password(self):
        self.expect(await self.ann.post("/staff/login", data={"password": "ä"}), 403, "the password is wrong")
        await self.submit(self.clerk, "/staff/logout")
        for browser in [self.ann, self.clerk, self.browser(staff=self.ann.cookies["customer"])]:
            for route in staff.routes.routes:
                response = await browser.request(min(route.methods), route.path)
                self.assertEqual(response.headers["location"], "/staff/login")

    async def test_a_session_of_the_staff_ends_after_eight_hours_and_with_a_new_password(self):
        clerk = self.browser(staff=self.clerk.cookies["staff"])
        with patch("time.time", return_value=time.time() + 8 * 3_600 + 2):
            self.expect(await clerk.get("/staff"), 303, "sign in")
        self.expect(await clerk.get("/staff"), 200, "Revenue")
        self.app.state.settings = replace(SETTINGS, staff_password="another password")
        self.expect(await clerk.get("/staff"), 303, "sign in")

    async def test_a_form_of_another_site_is_refused(self):
        headers = {"origin": "https://other.example", "sec-fetch-site": "same-site"}
        self.expect(await self.ann.post("/orders/o1/payment", headers=headers), 403, "a page of the shop")
        self.expect(await self.clerk.post("/staff/logout", headers=headers), 403, "a page of the shop")

    async def test_the_name_of_a_show_stays_text(self):
        await self.submit(self.clerk, "/staff/shows", show='<b>"Söhne"', seats=1, cents=1)
        self.expect(await self.ann.get("/"), 200, 'value="&lt;b&gt;&#34;Söhne&#34;"')

    async def test_the_start_of_a_show_is_in_utc(self):
        await self.submit(self.clerk, "/staff/starts", show="jazz", start="2040-05-02T20:00", announcement="a1")
        event = await self.shop.last(ANNOUNCED.query())
        self.assertEqual(event.data.starts_at, datetime(2040, 5, 2, 20, tzinfo=UTC))

    async def test_a_late_retry_of_an_announcement_stores_nothing_and_does_not_move_the_show_back(self):
        async def form_for(start):
            page = await self.clerk.get("/staff")
            ids = re.findall('name="announcement" value="(.+?)"', page.text)
            return {"show": "jazz", "start": start, "announcement": "".join(ids)}

        first, second = await form_for("2040-05-02T20:00"), await form_for("2040-05-09T20:00")
        for form in [first, first, second, first, await form_for(first["start"])]:
            await self.submit(self.clerk, "/staff/starts", **form)
        batch = await self.shop.read(ANNOUNCED.query())
        self.assertEqual([event.data.starts_at.day for event in batch.events], [2, 9, 2])
        changed = first | {"start": second["start"]}
        self.expect(await self.clerk.post("/staff/starts", data=changed), 409, "or announcement")

    async def test_a_bad_field_is_named(self):
        for path, name, value in [
            ("/register", "email", "ann"),
            ("/register", "email", "a\0@example.com"),
            ("/orders", "order", "../staff"),
            ("/staff/shows", "show", " "),
            ("/staff/shows", "show", "x" * 51),
            ("/staff/shows", "seats", "-1"),
            ("/staff/shows", "cents", ""),
            ("/staff/starts", "start", "2040-02-30T20:00"),
            ("/staff/starts", "start", "2040-05-02T20:00+02:00"),
        ]:
            fields = {"show": "folk", "seats": 1, "cents": 1, name: value}
            self.expect(await self.clerk.post(path, data=fields), 400, f"the field {name} ")

    async def test_an_outage_of_leat_asks_for_a_repeat(self):
        with patch("commands.pay", side_effect=LeatError("throttled", 429)), self.assertLogs("app"):
            self.expect(await self.ann.post("/orders/o1/payment"), 503, "Reload the page")

    async def test_a_browser_gets_a_static_file_again_whatever_its_date(self):
        first = await self.ann.get("/static/style.css")
        second = await self.ann.get("/static/style.css", headers={"if-none-match": first.headers["etag"]})
        self.assertEqual((second.status_code, second.headers["cache-control"]), (200, "max-age=60"))
