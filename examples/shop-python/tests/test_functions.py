"""Calls the functions as Lambda does. A real Leat checks the rights of their token, and nothing reaches AWS."""

import asyncio
import json
import os
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from unittest import TestCase
from unittest.mock import patch
from urllib.parse import urlencode

import httpx2
from leat_events import LeatError
from leat_events.testing import start_leat

from functions import react, setup, web
from prepare import SCOPE, Leat
from services import BASIN, STREAM, connect

ROOT_TOKEN = "the-root-token-of-the-tests-of-the-shop"
CONTEXT = SimpleNamespace(get_remaining_time_in_millis=lambda: 240_000)
SALE = {"order": "o1", "show": "jazz", "customer": "c1", "price": {"cents": 2_500, "currency": "EUR"}}
TAGS = ["order:o1", "show:jazz", "customer:c1"]
PAYMENT = {"position": 0, "timestamp": 0, "type": "paid", "tags": TAGS, "data": SALE}


def message(name, events, attributes):
    body = {"subscription_id": "mails", "basin": BASIN, "stream": STREAM, "events": events}
    return {"messageId": name, "body": json.dumps(body), "attributes": attributes}


class SecretsManager(dict):
    def get_secret_value(self, SecretId):
        return {"SecretString": self[SecretId]}

    def put_secret_value(self, SecretId, SecretString):
        self[SecretId] = SecretString


class Functions(TestCase):
    def setUp(self):
        self.secrets = SecretsManager(
            ROOT_TOKEN_SECRET=f"# a comment\n{ROOT_TOKEN}\n",
            TOKEN_SECRET="{}",
            HASH_KEY_SECRET="a hash key",
            COOKIE_KEY_SECRET="a cookie key",
            STAFF_PASSWORD_SECRET="a password",
        )
        self.enterContext(patch("functions.secrets_manager.client", lambda: self.secrets))
        self.enterContext(patch.dict(os.environ, {name: name for name in self.secrets}))
        os.environ["PATH"] = f"{Path(__file__).parents[1]}/vendor/bin:{os.environ['PATH']}"
        token_file = Path(self.enterContext(TemporaryDirectory()), "root-token")
        token_file.write_text(ROOT_TOKEN)
        server = self.enterContext(start_leat("--root-token-file", str(token_file)))
        os.environ["LEAT_URL"] = f"{server.url}/"
        self.leat = Leat(server.url, ROOT_TOKEN)
        # On Lambda, no other function takes the event loop of the pages away.
        self.web_thread = self.enterContext(ThreadPoolExecutor(1))
        self.loop = asyncio.new_event_loop()
        self.addCleanup(self.loop.close)
        self.web_thread.submit(asyncio.set_event_loop, self.loop)
        self.enterContext(patch("functions.web.connect", self.connect))
        self.clients = 0
        self.cookies = []
        self.assertEqual(self.deploy("Create")["Status"], "SUCCESS")
        web.forget_secrets()

    def connect(self, *options):
        shop = connect(*options)
        self.clients += 1
        self.addCleanup(self.loop.run_until_complete, shop.close())
        return shop

    def deploy(self, kind="Update"):
        request = {
            "RequestType": kind,
            "ResponseURL": "https://cloudformation.example/",
            "StackId": "shop",
            "RequestId": "1",
            "LogicalResourceId": "Deployment",
            # This Leat has no queues, so it calls an address of its own, in vain.
            "ResourceProperties": {"Queue": f"{self.leat.url}/nothing", "SecondsToPay": "900"},
        }
        with patch("functions.setup.urlopen") as urlopen:
            setup.handler(request, CONTEXT)
        return json.loads(urlopen.call_args.args[0].data)

    def request(self, status, method, path, **fields):
        event = {
            "version": "2.0",
            "requestContext": {"http": {"method": method, "path": path, "sourceIp": "192.0.2.1"}},
            "headers": {
                "host": "shop.example",
                "origin": "https://shop.example",
                "content-type": "application/x-www-form-urlencoded",
            },
            "cookies": self.cookies,
            "body": urlencode(fields),
        }
        response = self.web_thread.submit(web.handler, event, CONTEXT).result()
        self.assertEqual(response["statusCode"], status, response)
        for cookie in response.get("cookies", []):
            self.assertRegex(cookie, "HttpOnly.*Secure")
            self.cookies.append(cookie.partition(";")[0])
        return response.get("body")

    def react(self, *messages):
        report = react.handler({"Records": list(messages)}, CONTEXT)
        return [failure["itemIdentifier"] for failure in report["batchItemFailures"]]

    def token_ids(self):
        response = asyncio.run(self.leat.call("GET", "access-tokens"))
        return [token["id"] for token in response.json()["access_tokens"]]

    def test_the_token_can_sell_a_ticket_and_forget_its_buyer_in_a_protected_basin(self):
        protection = asyncio.run(self.leat.call("GET", f"basins/{BASIN}/protection"))
        self.assertTrue(protection.json()["protected"])
        self.request(303, "POST", "/staff/login", password="a password")
        self.request(303, "POST", "/staff/shows", show="jazz", seats=1, cents=2_500)
        self.request(303, "POST", "/register", email="ann@example.com")
        self.request(303, "POST", "/orders", show="jazz", order="o1")
        self.request(303, "POST", "/orders/o1/payment")
        self.assertIn('data-interval-ms="5000"', self.request(200, "GET", "/orders/o1"))
        found = self.request(200, "POST", "/staff/search", text="ann")
        customer = re.search(r'name="customer" value="(.+?)"', found)[1]
        self.assertIn("ann@example.com", self.request(200, "POST", "/staff/search", text=customer))
        self.request(303, "POST", "/staff/forget", customer=customer)
        self.assertIn("Nobody was found", self.request(200, "POST", "/staff/search", text="ann"))
        self.assertIn("1 paid", self.request(200, "GET", "/staff"))
        self.assertIn("Register to order", self.request(200, "GET", "/"))
        self.assertEqual(self.clients, 2)

    def test_a_deployment_replaces_the_token_only_if_it_was_revoked_or_needs_another_scope(self):
        [first] = self.token_ids()
        self.deploy()
        self.assertEqual(self.token_ids(), [first])
        asyncio.run(self.leat.call("DELETE", f"access-tokens/{first}"))
        self.deploy()
        [second] = self.token_ids()
        with patch.dict(SCOPE, erase=False):
            self.deploy()
        [third] = self.token_ids()
        self.assertEqual(len({first, second, third}), 3)
        self.assertEqual(json.loads(self.secrets["TOKEN_SECRET"])["id"], third)

    def test_a_deployment_outlasts_throttling_and_revokes_a_token_whose_answer_was_lost(self):
        send = httpx2.AsyncClient.request
        failing = {"PUT", "GET", "POST", "DELETE"}

        async def fail_once(http, method, *arguments, **options):
            if method not in failing:
                return await send(http, method, *arguments, **options)
            failing.remove(method)
            if method in ("PUT", "GET"):
                return httpx2.Response(429)
            await send(http, method, *arguments, **options)
            raise httpx2.ReadError("the answer was lost")

        self.secrets["TOKEN_SECRET"] = "{}"
        with patch("httpx2.AsyncClient.request", fail_once), patch("functions.setup.PAUSE_SECONDS", 0):
            self.assertEqual(self.deploy()["Status"], "SUCCESS")
        self.assertEqual(failing, set())
        self.assertEqual(self.token_ids(), [json.loads(self.secrets["TOKEN_SECRET"])["id"]])

    def test_the_pages_read_the_token_again_when_leat_has_refused_it(self):
        with patch.dict(self.secrets, TOKEN_SECRET='{"token": "an-earlier-one"}'), self.assertLogs("app"):
            self.request(500, "GET", "/")
        self.request(200, "GET", "/")

    def test_the_reactions_read_the_token_again_when_all_or_some_messages_have_failed(self):
        self.enterContext(patch("functions.react.connect", self.connect))
        revoked = patch.dict(self.secrets, TOKEN_SECRET='{"token": "an-earlier-one"}')
        for attributes in [{}, {"MessageGroupId": "of a FIFO queue"}]:
            payment = message("payment", [PAYMENT], attributes)
            react.forget_secrets()
            with revoked, self.assertLogs("leat_events"), self.assertRaises(LeatError):
                self.react(payment, payment)
            self.assertEqual(self.react(payment), [])
            react.forget_secrets()
            with revoked, self.assertLogs("leat_events"):
                self.assertEqual(self.react(message("empty", [], attributes), payment), ["payment"])
            self.assertEqual(self.react(payment), [])

    def test_a_failed_setup_answers_with_its_reason_and_lets_the_stack_be_deleted(self):
        self.secrets["ROOT_TOKEN_SECRET"] = "another-token"
        with self.assertLogs("functions.setup"):
            answer = self.deploy()
        self.assertEqual(answer["Status"], "FAILED")
        self.assertIn("token", answer["Reason"])
        self.assertEqual(self.deploy("Delete")["Status"], "SUCCESS")
