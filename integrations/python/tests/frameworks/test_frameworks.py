"""The handlers in real frameworks, mounted with the lines of the README. A store in memory signs the requests."""

import asyncio
import logging
import re
import socket
import time
from contextlib import asynccontextmanager
from http.client import HTTPConnection
from pathlib import Path
from threading import Barrier, Thread, get_ident
from threading import Event as Flag
from types import SimpleNamespace
from unittest import TestCase
from unittest.mock import patch

import django
import trio
import uvicorn
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application
from django.db import connection, connections
from django.urls import clear_url_caches, path
from fastapi import FastAPI
from fastapi.testclient import TestClient
from flask import Flask
from werkzeug.serving import make_server

from leat_events import AsyncEventStream, BadEventError, Event, EventStream, MemoryStore, UnavailableError

README = (Path(__file__).parents[2] / "README.md").read_text(encoding="utf-8")
# A test fails after this time instead of hanging.
WAIT_SECONDS = 120

urlpatterns = []
settings.configure(
    ALLOWED_HOSTS=["127.0.0.1"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:", "ATOMIC_REQUESTS": True}},
    DATA_UPLOAD_MAX_MEMORY_SIZE=100_000,
    MIDDLEWARE=[
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.middleware.csrf.CsrfViewMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
        "django.contrib.auth.middleware.LoginRequiredMiddleware",
    ],
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes"],
    SESSION_ENGINE="django.contrib.sessions.backends.signed_cookies",
    ROOT_URLCONF=__name__,
    SECRET_KEY="a key for tests",
)
django.setup()
logging.disable()


class InFramework:
    client = EventStream

    def serve(self, reaction, **options):
        """Serves a reaction, which may block, for a stream with three events."""
        self.store = MemoryStore()
        writer = EventStream(self.store, "unit-tests", "shop")
        writer.set_up()
        writer.subscribe("mails", url="https://shop.example/hook")
        writer.append([Event("paid", [f"order:{number}"], "ü" * 100_000) for number in range(3)])

        async def in_thread(*arguments):
            await asyncio.to_thread(reaction, *arguments)

        method, line = re.search(rf"^\| {self.framework} \| `(\w+)` \| `(.+)` \|$", README, re.MULTILINE).groups()
        stream = self.client(self.store, "unit-tests", "shop")
        handler = getattr(stream, method)({"mails": reaction if self.client is EventStream else in_thread}, **options)
        self.port = self.start(lambda **names: exec(line, {"handler": handler, **names}))  # noqa: S102

    def start_asgi(self, app):
        listener = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        server = uvicorn.Server(uvicorn.Config(app, log_config=None, lifespan="off"))
        thread = Thread(target=server.run, args=[[listener]], daemon=True)
        thread.start()
        self.addCleanup(thread.join, WAIT_SECONDS)
        self.addCleanup(setattr, server, "should_exit", True)
        return listener.getsockname()[1]

    def start_wsgi(self, app):
        server = make_server("127.0.0.1", 0, app, threaded=True)
        Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        self.addCleanup(server.shutdown)
        return server.server_port

    def send(self, headers, body):
        sender = HTTPConnection("127.0.0.1", self.port, timeout=WAIT_SECONDS)
        self.addCleanup(sender.close)
        sender.request("POST", "/hook", body, headers)
        return sender

    def post(self, headers, body):
        response = self.send(headers, body).getresponse()
        return SimpleNamespace(status_code=response.status, headers=response.headers, text=response.read())

    def test_it_passes_on_each_outcome_of_a_reaction(self):
        outcomes = [ValueError("bug"), UnavailableError("down"), None, BadEventError("never"), None]
        tried = []

        def react(event, _):
            tried.append(event.position)
            if error := outcomes.pop(0):
                raise error

        self.serve(react)
        self.assertRaisesRegex(RuntimeError, "500.*bug", self.store.deliver, "mails", self.post)
        self.assertRaisesRegex(RuntimeError, "503.*down", self.store.deliver, "mails", self.post)
        self.store.deliver("mails", self.post)
        self.assertEqual((tried, self.store.parked("mails")), ([0, 0, 0, 1, 2], [1]))

    def test_it_runs_reactions_at_once_and_names_the_first_unfinished_event(self):
        both = Barrier(2)
        tried = []

        def react(event, context):
            tried.append(event.position)
            if event.position > 0 and context.attempt == 1:
                both.wait(WAIT_SECONDS)
                if event.position == 2:
                    raise UnavailableError("down")

        self.serve(react, concurrency=2, group_by_tag="order:")
        self.assertRaisesRegex(RuntimeError, "503.*down", self.store.deliver, "mails", self.post)
        self.store.deliver("mails", self.post)
        self.assertCountEqual(tried, [0, 1, 2, 2])

    def test_it_ends_a_call_whose_connection_has_closed(self):
        begun, ended = Flag(), Flag()
        tried = []

        def react(event, context):
            tried.append(event.position)
            if begun.is_set():
                return
            begun.set()
            deadline = time.monotonic() + WAIT_SECONDS
            while not context.has_ended and time.monotonic() < deadline:
                time.sleep(0.01)
            if context.has_ended:
                ended.set()

        def give_up(headers, body):
            sender = self.send(headers | {"leat-timeout-ms": "999000"}, body)
            self.assertTrue(begun.wait(WAIT_SECONDS))
            sender.close()
            raise TimeoutError

        self.serve(react)
        self.assertRaises(TimeoutError, self.store.deliver, "mails", give_up)
        self.store.deliver("mails", self.post)
        self.assertTrue(ended.wait(WAIT_SECONDS))
        self.assertEqual(tried, [0, 0, 1, 2])


class InFastApi(InFramework, TestCase):
    framework = "FastAPI"

    def start(self, mount):
        app = FastAPI()
        # Such a middleware replaces the channels of a request.
        app.middleware("http")(lambda request, forward: forward(request))
        mount(app=app)
        return self.start_asgi(app)


class InFlask(InFramework, TestCase):
    framework = "Flask"

    def start(self, mount):
        app = Flask(__name__)
        mount(app=app)
        return self.start_wsgi(app)


class InDjango(InFramework, TestCase):
    framework = "Django"

    def start(self, mount):
        urlpatterns.clear()
        mount(urlpatterns=urlpatterns, path=path)
        clear_url_caches()
        if self.client is EventStream:
            return self.start_wsgi(get_wsgi_application())
        return self.start_asgi(get_asgi_application())

    def test_no_transaction_of_the_request_can_undo_a_reaction(self):
        seen = []
        self.serve(lambda *_: seen.append(connection.in_atomic_block))
        self.store.deliver("mails", self.post)
        self.assertEqual(seen, [False] * 3)

    def test_a_thread_of_the_handler_closes_its_connections(self):
        threads, closed = set(), set()
        self.enterContext(patch.object(connections, "close_all", lambda: closed.add(get_ident())))
        self.serve(lambda *_: threads.add(get_ident()), concurrency=1)
        self.store.deliver("mails", self.post)
        self.assertEqual(closed, threads if self.client is EventStream else set())


class InFastApiAsync(InFastApi):
    client = AsyncEventStream


class InFlaskAsync(InFlask):
    client = AsyncEventStream


class InDjangoAsync(InDjango):
    client = AsyncEventStream


class Lifespans(TestCase):
    def test_a_second_test_client_works_although_the_lifespan_has_closed_the_client(self):
        shop = AsyncEventStream(MemoryStore(), "unit-tests", "shop")

        @asynccontextmanager
        async def lifespan(_):
            await shop.set_up()
            yield
            await shop.close()

        app = FastAPI(lifespan=lifespan)

        @app.post("/orders")
        async def order():
            return (await shop.append([Event("placed")])).first

        for position in range(2):
            with TestClient(app) as browser:
                self.assertEqual(browser.post("/orders").json(), position)


class Trio(TestCase):
    def test_the_client_for_asyncio_names_the_way_that_works(self):
        store = MemoryStore()
        for url in [store, "http://127.0.0.1:1"]:
            shop = AsyncEventStream(url, "unit-tests", "shop")
            for call in [[shop.read], [shop.append, [Event("placed")]]]:
                self.assertRaisesRegex(RuntimeError, "With trio, call an EventStream", trio.run, *call)
        trio.run(trio.to_thread.run_sync, EventStream(store, "unit-tests", "shop").set_up)
