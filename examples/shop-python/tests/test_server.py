"""Runs server.py in a temporary folder, with a real Leat."""

import os
import re
import signal
import sys
import time
from contextlib import contextmanager
from pathlib import Path
from subprocess import PIPE, STDOUT, Popen
from tempfile import TemporaryDirectory
from unittest import TestCase
from unittest.mock import patch

from httpx2 import Client

import server

COMMAND = [sys.executable, Path(__file__).resolve().parents[1] / "server.py"]


class Server(TestCase):
    def setUp(self):
        self.folder = self.enterContext(TemporaryDirectory())
        self.browser = Client(headers={"sec-fetch-site": "same-origin"}, timeout=60, trust_env=False)
        self.addCleanup(self.browser.close)

    @contextmanager
    def running(self, seconds_to_pay):
        variables = os.environ | {"PORT": "0", "SECONDS_TO_PAY": str(seconds_to_pay)}
        with Popen(COMMAND, cwd=self.folder, env=variables, stdout=PIPE, stderr=STDOUT, text=True) as process:
            try:
                self.browser.base_url = self.address_of(process)
                yield
            finally:
                process.send_signal(signal.SIGINT)
            self.assertNotIn("Traceback", process.stdout.read())

    def address_of(self, process):
        output = ""
        for line in process.stdout:
            output += line
            if found := re.match(r"The shop is open at (\S+)", line):
                return found[1]
        self.fail(output)

    def submit(self, path, **fields):
        response = self.browser.post(path, data=fields)
        self.assertEqual(response.status_code, 303, response.text)

    def wait_for(self, order, status):
        for _ in range(1_000):
            if f">{status}</strong>" in self.browser.get(f"/orders/{order}").text:
                return
            time.sleep(0.1)
        self.fail(f"{order} was not {status}")

    def test_a_paid_order_is_mailed_and_an_unpaid_one_is_cancelled_after_a_restart(self):
        with self.running(seconds_to_pay=900):
            self.submit("/staff/login", password="staff")
            self.submit("/staff/shows", show="jazz", seats=2, cents=2_500)
            self.submit("/register", email="ann@example.com")
            for order in ["o1", "o2"]:
                self.submit("/orders", show="jazz", order=order)
            self.submit("/orders/o1/payment")
            self.wait_for("o1", "mailed")
        with self.running(seconds_to_pay=1):
            self.wait_for("o2", "cancelled")
            self.assertIn("o2 is cancelled", self.browser.post("/orders/o2/payment").text)
            self.assertIn("1 free", self.browser.get("/").text)

    def test_a_failed_start_closes_the_port_of_the_shop_before_it_stops_leat(self):
        self.enterContext(patch.dict(os.environ, PORT="0"))
        self.enterContext(patch("server.DATA", Path(self.folder)))
        serve = self.enterContext(patch("server.serve", side_effect=NameError))
        leat = self.enterContext(patch("server.start_leat")).return_value

        def stop(*_):
            _leat, listener = serve.call_args.args
            self.assertEqual(listener.fileno(), -1, "the port is still open")

        leat.__exit__.side_effect = stop
        self.assertRaises(NameError, server.main)
        leat.__exit__.assert_called_once()
