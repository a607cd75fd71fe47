"""What handlers answer, when their calls end, and in which order they react. A store in memory signs the requests."""

import asyncio
import io
import json
import logging
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import wraps
from queue import SimpleQueue
from threading import Event as Flag
from threading import Thread, get_ident
from types import SimpleNamespace
from unittest import TestCase, skipIf
from unittest.mock import patch
from wsgiref.simple_server import WSGIRequestHandler, make_server
from wsgiref.util import setup_testing_defaults
from wsgiref.validate import validator

from support import WAIT_SECONDS, ClientCase, call, wait_until

from leat_events import (
    AsyncEventStream,
    BadEventError,
    Event,
    EventStream,
    LeatError,
    MemoryStore,
    ReactionContext,
    UnavailableError,
)
from leat_events.reactions.calls import Call

PAYMENTS = [Event("paid", data=number) for number in range(3)]


class CarelessError(UnavailableError):
    def __init__(self, **fields):
        vars(self).update(fields)

    def __str__(self):
        return self.missing


def remaining(seconds):
    return SimpleNamespace(get_remaining_time_in_millis=lambda: 1_000 * seconds)


def call_wsgi(handler, headers, body):
    environ = {f"HTTP_{name.upper().replace('-', '_')}": value for name, value in headers.items()}
    environ["CONTENT_TYPE"] = environ.pop("HTTP_CONTENT_TYPE", "text/plain")
    environ |= {"wsgi.input": io.BytesIO(body), "CONTENT_LENGTH": str(len(body)), "QUERY_STRING": ""}
    setup_testing_defaults(environ)
    started = []
    parts = validator(handler)(environ, lambda *arguments: started.extend(arguments))
    text = b"".join(parts).decode()
    parts.close()
    return int(started[0][:3]), dict(started[1]), text


async def await_asgi(handler, headers, body):
    inbox, sent = asyncio.Queue(), []
    inbox.put_nowait({"type": "http.request", "body": body[:9], "more_body": True})
    inbox.put_nowait({"type": "http.request", "body": body[9:]})

    async def send(message):
        sent.append(message)

    scope = {"type": "http", "headers": [(name.encode(), value.encode()) for name, value in headers.items()]}
    await handler(scope, inbox.get, send)
    answered = {name.decode(): value.decode() for name, value in sent[0]["headers"]}
    return sent[0]["status"], answered, sent[1]["body"].decode()


def call_lambda(handler, headers, body, context=None, **request_context):
    result = handler({"requestContext": request_context, "headers": headers, "body": body.decode()}, context)
    return result["statusCode"], result["headers"], result["body"]


PLATFORMS = {
    "asgi_handler": lambda *arguments: asyncio.run(await_asgi(*arguments)),
    "wsgi_handler": call_wsgi,
    "lambda_handler": call_lambda,
}


def records(*kinds):
    """Messages with the positions 0, 1, … and the ids `m0`, `m1`, …"""

    def record(position, subscription="mails", group=None):
        events = [{"position": position, "timestamp": 1, "type": "paid", "tags": []}]
        body = json.dumps({"subscription_id": subscription, "basin": "unit-tests", "events": events})
        return {"messageId": f"m{position}", "body": body, "attributes": {"MessageGroupId": group} if group else {}}

    return {"Records": [record(position, **kind) for position, kind in enumerate(kinds)]}


def without_attempt(headers):
    """The headers behind a gateway that drops `leat-attempt`."""
    return {name: value for name, value in headers.items() if name != "leat-attempt"}


def hide_log(case):
    return case.enterContext(patch.object(logging.getLogger("leat_events"), "handle"))


class Handlers(TestCase):
    client = EventStream
    ways_to_leave_the_request = (("asgi_handler", {}), ("wsgi_handler", {"concurrency": 1}))

    def setUp(self):
        self.log = hide_log(self)
        self.store = MemoryStore()
        self.writer = EventStream(self.store, "unit-tests", "shop")
        self.writer.set_up()
        self.writer.subscribe("mails", url="https://shop.example/")
        self.writer.append(PAYMENTS)
        self.stream = self.client(self.store, "unit-tests", "shop")
        self.headers, self.body = self.capture()
        self.tried = []

    def capture(self):
        calls = []

        def refuse(*request):
            calls.append(request)
            return {"statusCode": 503}

        self.assertRaises(RuntimeError, self.store.deliver, "mails", refuse)
        return calls[0]

    def reaction(self, function):
        return function

    def logged(self, function=lambda *_: None):
        def react(event, context):
            self.tried.append(event.position)
            function(event, context)

        return {"mails": self.reaction(react), "others": self.reaction(react)}

    def failing(self, error):
        def react(event, _):
            if event.position == 1:
                raise error

        return self.logged(react)

    def take_tried(self):
        tried, self.tried = self.tried, []
        return tried

    def stop_clock(self):
        """Replaces the clock of time limits. The returned function moves it."""
        clock = SimpleNamespace(now=0, time=time.time, monotonic=lambda: clock.now)
        self.enterContext(patch("leat_events.reactions.calls.time", clock))
        return lambda seconds: setattr(clock, "now", clock.now + seconds)

    def test_each_platform_answers_each_outcome(self):
        outcomes = [
            (ValueError("bug"), 500, {}),
            (UnavailableError(retry_after="60"), 503, {"retry-after": "60"}),
            (CarelessError(), 503, {}),
            (CarelessError(retry_after="soon"), 503, {}),
            (LeatError("", code="event_erased"), 500, {}),
            (LeatError("no answer"), 503, {}),
            (LeatError("the token has expired", 401), 503, {}),
            (UnavailableError("down", retry_after=float("nan")), 503, {}),
            (UnavailableError("down", retry_after=1.5), 503, {"retry-after": "2"}),
            (ExceptionGroup("tasks", [UnavailableError("down")]), 503, {}),
            (ExceptionGroup("tasks", [ValueError(), UnavailableError(), UnavailableError()]), 503, {}),
            (ExceptionGroup("tasks", [BadEventError(), ValueError()]), 500, {}),
            (ExceptionGroup("tasks", [BadEventError(), BadEventError()]), 422, {"leat-refused": "1"}),
            (BadEventError("never"), 422, {"leat-refused": "1"}),
        ]
        for method, send in PLATFORMS.items():
            create = getattr(self.stream, method)
            self.assertEqual(send(create(self.logged()), self.headers, self.body)[0], 200)
            self.assertEqual(self.take_tried(), [0, 1, 2])
            for error, expected, fields in outcomes:
                with self.subTest(method=method, error=error):
                    status, headers, _ = send(create(self.failing(error)), self.headers, self.body)
                    told = {name: headers[name] for name in ["retry-after", "leat-refused"] if name in headers}
                    self.assertEqual((status, told, self.take_tried()), (expected, fields, [0, 1]))
                    self.assertEqual(headers["leat-next"], "1")

    def test_each_platform_refuses_what_is_not_from_its_subscription(self):
        for method, send in PLATFORMS.items():
            create = getattr(self.stream, method)
            handler = create(self.logged())
            statuses = [
                send(handler, {"accept": "*/*"}, self.body)[0],
                send(handler, self.headers, self.body + b" ")[0],
                send(create({"others": self.logged()["others"]}), self.headers, self.body)[0],
                send(handler, self.headers, b"x" * (9 << 20))[0],
            ]
            self.assertEqual((statuses, self.tried), ([401, 401, 403, 413], []))
            self.assertIn("not from ['others']", self.last_log())

    def test_wrong_arguments_and_reactions_are_named(self):
        def generator(event, context):
            yield

        plain = {"headers": self.headers, "body": self.body.decode()}
        reactions = self.logged()
        for pattern, function, *arguments in [
            ("lambda_handler needs", self.stream.lambda_handler(reactions), plain),
            ("wsgi_handler needs", self.stream.wsgi_handler(reactions), plain, remaining(9)),
            ("asgi_handler needs", asyncio.run, self.stream.asgi_handler(reactions)({"type": "lifespan"}, None, None)),
            ("sqs_handler needs", self.stream.sqs_handler(reactions), plain),
            ("a function for each subscription", self.stream.wsgi_handler, print),
            ("two arguments", self.stream.wsgi_handler, {"mails": lambda event: None}),
            ("has a yield", self.stream.wsgi_handler, {"mails": generator}),
            ("no option 'erase'", lambda: self.stream.wsgi_handler(reactions, erase="skip")),
            ("True or False", lambda: self.stream.sqs_handler(reactions, report_batch_item_failures="false")),
        ]:
            self.assertRaisesRegex(TypeError, pattern, function, *arguments)

    def test_a_coroutine_is_awaited_or_an_error(self):
        async def react(event, _):
            self.tried.append(event.position)

        handler = self.stream.lambda_handler({"mails": lambda *arguments: react(*arguments)})
        status, _, text = call_lambda(handler, self.headers, self.body)
        if self.client is AsyncEventStream:
            self.assertEqual((status, self.tried), (200, [0, 1, 2]))
        else:
            self.assertEqual((status, self.tried), (500, []))
            self.assertIn("cannot await", text)
            self.assertRaisesRegex(TypeError, "Use AsyncEventStream", self.stream.sqs_handler, {"mails": react})

    def test_work_that_a_function_returns_is_done_or_an_error(self):
        def generator(*_):
            yield

        async def async_generator(*_):
            yield

        async def note(event):
            self.tried.append(event.position)

        gap = {"position": 0, "type": None, "tags": [], "expired": 1}
        body = json.dumps({"subscription_id": "mails", "basin": "unit-tests", "events": [gap]})
        for function in [generator, async_generator]:
            wrapped = self.stream.wsgi_handler({"mails": lambda *_, function=function: function()})
            self.assertRaisesRegex(RuntimeError, "500.*a generator", self.store.deliver, "mails", wrapped)
            self.assertRaisesRegex(TypeError, "a generator", self.store.deliver, "mails", function)
            expiring = self.stream.sqs_handler(self.logged(), on_expired=function)
            self.assertRaisesRegex(TypeError, "a generator", expiring, {"Records": [{"body": body}]})
        for lazy in [lambda *_: map(print, "a"), lambda *_: [[generator()]]]:
            self.assertRaisesRegex(TypeError, "lazy iterator", self.store.deliver, "mails", lazy)
        handler = self.stream.lambda_handler({"mails": lambda event, _: [[note(event)]]})
        outcome = call_lambda(handler, self.headers, self.body)[0], self.tried
        self.assertEqual(outcome, (200, [0, 1, 2]) if self.client is AsyncEventStream else (500, []))

    def test_a_decorator_may_supply_arguments_of_a_reaction(self):
        def react(event, _, log):
            log.append(event.position)

        decorated = wraps(react)(lambda *arguments: react(*arguments, self.tried))
        self.store.deliver("mails", self.stream.wsgi_handler({"mails": decorated}))
        self.assertEqual(self.tried, [0, 1, 2])

    def test_a_load_balancer_gets_the_form_of_headers_that_it_has_sent(self):
        lists = {name: [value] for name, value in self.headers.items()}
        event = {"requestContext": {"elb": {}}, "multiValueHeaders": lists, "body": self.body.decode()}
        result = self.stream.lambda_handler(self.failing(BadEventError()))(event, None)
        self.assertEqual((result["multiValueHeaders"]["leat-refused"], result["isBase64Encoded"]), (["1"], False))

    def test_both_versions_of_the_events_of_vpc_lattice_work(self):
        lists = {name: [value] for name, value in self.headers.items()}
        handler = self.stream.lambda_handler(self.logged())
        for fields in [
            {"raw_path": "/", "headers": self.headers},
            {"requestContext": {"timeEpoch": str(time.time_ns() // 1_000)}, "headers": lists},
        ]:
            status = handler(fields | {"body": self.body.decode()})["statusCode"]
            self.assertEqual((status, self.take_tried()), (200, [0, 1, 2]))

    def test_the_time_limit_includes_a_slow_body(self):
        pass_time = self.stop_clock()
        handler = self.stream.wsgi_handler(self.logged())

        def slowly(environ, start_response):
            source = SimpleNamespace(read=lambda _: pass_time(31) or self.body)
            return handler(environ | {"wsgi.input": source}, start_response)

        self.assertEqual((call_wsgi(slowly, self.headers, self.body)[0], self.tried), (504, []))

    def test_a_bad_event_is_parked_alone_and_an_outage_parks_nothing(self):
        down = self.stream.asgi_handler(self.failing(UnavailableError("down")))
        self.assertRaisesRegex(RuntimeError, "503.*down", self.store.deliver, "mails", down)
        for status, position in [(422, "3"), (500, "1"), (200, "1")]:
            result = {"statusCode": status, "headers": {"leat-refused": position}}
            self.assertRaises(RuntimeError, self.store.deliver, "mails", lambda *_, result=result: result)
        self.assertEqual((self.take_tried(), self.store.parked("mails")), ([0, 1], []))
        asyncio.run(self.store.deliver_async("mails", self.stream.wsgi_handler(self.failing(BadEventError()))))
        self.assertEqual((self.tried, self.store.parked("mails")), ([1, 2], [1]))

    def test_no_reaction_begins_after_the_time_limit(self):
        pass_time = self.stop_clock()
        seen = []

        def react(_, context):
            pass_time(20)
            seen.append((context.has_ended, context.seconds_left))

        handler = self.stream.lambda_handler(self.logged(react))

        def outcome_of(limit, *context, **request_context):
            headers = without_attempt(self.headers) | {"leat-timeout-ms": limit}
            return call_lambda(handler, headers, self.body, *context, **request_context)[0], self.take_tried()

        self.assertEqual(outcome_of("50000"), (504, [0, 1, 2]))
        self.assertEqual(seen, [(False, 29), (False, 9), (True, 0)])
        self.assertEqual(outcome_of("10000"), (504, [0]))
        # Without the header, the handler assumes the largest timeout, which is 30 seconds.
        self.assertEqual(outcome_of(""), (504, [0, 1]))
        self.assertEqual(outcome_of("30000", remaining(20.4)), (504, [0]))
        # A cold start has used the time, but the time in a sample event means nothing.
        self.assertEqual(outcome_of("30000", timeEpoch=1_000 * time.time() - 31_000), (504, []))
        self.assertEqual(outcome_of("30000", requestTimeEpoch=1), (504, [0, 1]))
        self.assertIsNone(ReactionContext("mails").seconds_left)

    def test_an_outage_that_outlasts_a_function_parks_nothing_but_a_batch_that_is_too_long_is_halved(self):
        pass_time = self.stop_clock()

        def status_if_hanging(hanging):
            def react(event, _):
                if event.position == hanging:
                    pass_time(2.9)
                    raise UnavailableError("no answer")

            return call_lambda(self.stream.lambda_handler(self.logged(react)), self.headers, self.body, remaining(3))[0]

        self.assertEqual([status_if_hanging(0), status_if_hanging(1)], [503, 504])

    def stalled_call(self):
        """Returns the function that lets its first reaction go on, and returns its status."""
        begun, stall = Flag(), Flag()
        self.addCleanup(stall.set)

        def react(event, _):
            begun.set()
            stall.wait(WAIT_SECONDS)
            self.tried.append(event.position)

        handler = self.stream.wsgi_handler({"mails": self.reaction(react)})
        pool = ThreadPoolExecutor()
        self.addCleanup(pool.shutdown, wait=False)
        answer = pool.submit(call_wsgi, handler, self.headers, self.body)
        self.assertTrue(begun.wait(WAIT_SECONDS))
        return lambda: stall.set() or answer.result(WAIT_SECONDS)[0]

    def test_a_call_waits_for_the_reaction_of_an_abandoned_one_also_in_another_handler(self):
        pass_time = self.stop_clock()
        go_on = self.stalled_call()
        pass_time(31)
        prompt = self.stream.wsgi_handler(self.logged())
        waits = SimpleQueue()

        async def wait(seconds):
            if seconds:
                waits.get(timeout=WAIT_SECONDS)()

        for _ in range(15):
            waits.put(lambda: pass_time(1))
        with patch.object(self.stream._receiver.routes.api.runtime, "sleep", wait):
            self.assertEqual((call_wsgi(prompt, self.headers, self.body)[0], self.tried), (503, []))
        self.assertEqual(go_on(), 504)
        self.assertEqual((call_wsgi(prompt, self.headers, self.body)[0], self.tried), (200, [0, 0, 1, 2]))

    def test_a_reaction_that_hangs_holds_its_subscription_back_for_only_30_seconds_after_its_call(self):
        pass_time = self.stop_clock()
        go_on = self.stalled_call()
        pass_time(61)
        self.assertEqual(call_wsgi(self.stream.wsgi_handler(self.logged()), self.headers, self.body)[0], 200)
        self.assertIn("has not returned", self.log.call_args.args[0].getMessage())
        self.assertEqual(go_on(), 504)

    def test_a_call_that_arrives_after_its_repeat_begins_no_reaction(self):
        with patch("leat_events.memory.subscriptions.time", SimpleNamespace(time=lambda: time.time() + 31)):
            repeat = self.capture()
        handler = self.stream.wsgi_handler(self.logged())
        statuses = [call_wsgi(handler, *repeat)[0], call_wsgi(handler, self.headers, self.body)[0]]
        self.assertEqual((statuses, self.tried), ([200, 503], [0, 1, 2]))

    def test_with_the_option_a_queue_gets_back_only_the_messages_that_have_failed_or_were_held_back(self):
        def failed_after(error, *kinds):
            handler = self.stream.sqs_handler(self.failing(error), report_batch_item_failures=True)
            return [failure["itemIdentifier"] for failure in handler(records(*kinds), None)["batchItemFailures"]]

        other = {"subscription": "others"}
        self.assertEqual(failed_after(ValueError(), {}), [])
        self.assertEqual(failed_after(BadEventError(), {}, {}, {}, {"subscription": "x"}), ["m1", "m3"])
        self.assertEqual(failed_after(ValueError(), *({"group": group} for group in "abab")), ["m1", "m3"])
        self.assertEqual(failed_after(LeatError("no answer"), {}, {}, other), ["m1", "m2"])
        kinds = [{}, {}, {"group": "a"}, other, other | {"group": "a"}]
        self.assertEqual(failed_after(UnavailableError(), *kinds), ["m1", "m2", "m4"])

    def test_the_handler_of_a_queue_raises_unless_it_may_and_can_name_the_failed_messages(self):
        reactions = self.failing(ValueError())
        self.assertRaises(ValueError, self.stream.sqs_handler(reactions), records({}, {}, {}))
        self.assertEqual(self.tried, [0, 1, 2])
        reporting = self.stream.sqs_handler(reactions, report_batch_item_failures=True)
        good, bad = records({}, {})["Records"]
        self.assertRaises(ValueError, reporting, {"Records": [bad]})
        self.assertRaises(ValueError, reporting, {"Records": [good, {"body": bad["body"]}]})
        self.writer.subscribe("others", queue="jobs", start=0)
        self.assertRaises(ValueError, self.store.deliver, "others", reporting)
        self.assertEqual(self.store.deliver("others", self.stream.sqs_handler(self.logged())), 2)

    def test_a_resent_event_has_the_history_in_which_it_was_parked(self):
        sent = json.loads(records({})["Records"][0]["body"]) | {"history": "new", "parked_in": "old", "resent": True}
        seen = []
        handler = self.stream.sqs_handler({"mails": lambda _, context: seen.append(context)})
        handler({"Records": [{"body": json.dumps(sent)}]})
        self.assertEqual(seen, [ReactionContext("mails", is_resent=True, history="old")])

    def test_a_function_whose_time_runs_out_keeps_the_messages_that_are_done(self):
        pass_time = self.stop_clock()
        handler = self.stream.sqs_handler(self.logged(lambda *_: pass_time(9.6)), report_batch_item_failures=True)
        failures = handler(records({}, {}, {}), remaining(10))["batchItemFailures"]
        self.assertEqual((self.tried, failures), ([0], [{"itemIdentifier": "m1"}, {"itemIdentifier": "m2"}]))

    def last_log(self):
        return self.log.call_args.args[0].getMessage()

    def test_after_half_of_its_time_each_handler_asks_for_another_call_which_is_no_failure(self):
        pass_time = self.stop_clock()
        reactions = self.logged(lambda *_: pass_time(8))
        for method, send in PLATFORMS.items():
            status, headers, _ = send(getattr(self.stream, method)(reactions), self.headers, self.body)
            self.assertEqual((status, headers["leat-next"], self.take_tried()), (413, "2", [0, 1]))
        self.assertEqual(self.store.deliver("mails", self.stream.wsgi_handler(reactions)), 2)
        self.assertEqual(self.tried, [0, 1, 2])
        self.log.assert_not_called()

    def test_a_handler_answers_although_a_reaction_hangs(self):
        pass_time = self.stop_clock()
        begun, hang = Flag(), Flag()
        self.addCleanup(hang.set)
        wait_for = Call.wait_for

        def react(event, _):
            if event.position == 1:
                begun.set()
                hang.wait(WAIT_SECONDS)

        async def wait_from_shortly_before_the_limit(call, work):
            while not begun.is_set():
                await work.wait(0.001)
            pass_time(29.5)
            await wait_for(call, work)

        self.enterContext(patch.object(Call, "wait_for", wait_from_shortly_before_the_limit))
        reactions = self.logged(react)
        for method, options in self.ways_to_leave_the_request:
            begun.clear()
            handler = getattr(self.stream, method)(reactions, **options)
            status, headers, _ = PLATFORMS[method](handler, self.headers, self.body)
            self.assertEqual((status, headers["leat-next"]), (504, "1"))
            self.assertIn("'paid' at position 1", self.last_log())
            pass_time(31)

    def test_only_a_blocking_reaction_without_concurrency_has_the_thread_of_its_request(self):
        for options, expected in [({}, self.client is EventStream), ({"concurrency": 1}, False)]:
            handler = self.stream.wsgi_handler({"mails": lambda *_: self.tried.append(get_ident())}, **options)
            call_wsgi(handler, self.headers, self.body)
            self.assertEqual([thread == get_ident() for thread in self.take_tried()], [expected] * 3)

    def test_an_error_that_is_no_exception_leaves_the_handler(self):
        class Interrupt(BaseException):
            pass

        for options in [{}, {"concurrency": 1}]:
            handler = self.stream.lambda_handler(self.failing(Interrupt()), **options)
            self.assertRaises(Interrupt, call_lambda, handler, self.headers, self.body)

    def test_a_reaction_that_returns_because_its_call_has_ended_is_not_done(self):
        pass_time = self.stop_clock()

        def react(event, context):
            while event.position == 2 and not context.has_ended:
                pass_time(1)

        status, headers, _ = call_wsgi(self.stream.wsgi_handler(self.logged(react)), self.headers, self.body)
        self.assertEqual((status, headers["leat-next"]), (504, "2"))
        handler = self.stream.sqs_handler(self.logged(react), report_batch_item_failures=True)
        self.assertEqual(handler(records({}, {}, {}), remaining(10)), {"batchItemFailures": [{"itemIdentifier": "m2"}]})

    def test_a_call_that_has_no_time_left_blames_no_event(self):
        handler = self.stream.lambda_handler(self.logged())
        status, headers, _ = call_lambda(handler, self.headers, self.body, remaining(0))
        self.assertEqual((status, headers.get("leat-next")), (504, None))

    def test_without_leat_attempt_an_outage_after_some_progress_makes_leat_halve_the_batch(self):
        handler = self.stream.wsgi_handler(self.failing(UnavailableError(retry_after=9)))
        status, headers, _ = call_wsgi(handler, without_attempt(self.headers), self.body)
        self.assertEqual((status, headers.get("retry-after")), (504, None))
        self.assertRaises(RuntimeError, self.store.deliver, "mails", handler)
        sent, body = self.capture()
        status, headers, _ = call_wsgi(handler, without_attempt(sent), body)
        self.assertEqual((status, headers.get("retry-after")), (503, "9"))

    def test_an_event_that_cannot_be_read_fails_at_its_turn_and_the_log_names_it(self):
        self.writer.append([Event("registered")])
        self.writer.erase([{"types": ["registered"]}], confirm_all=True)
        handler = self.stream.wsgi_handler(self.logged())
        for attempt in [1, 2]:
            self.assertRaisesRegex(RuntimeError, "500.*erased", self.store.deliver, "mails", handler)
            self.assertIn(f"'registered' at position 3, in attempt {attempt}", self.last_log())
        self.assertEqual(self.tried, [0, 1, 2])

    def test_a_reaction_sees_its_attempt_if_the_sender_names_it(self):
        attempts = []

        def react(event, context):
            attempts.append(context.attempt)
            if (event.position, context.attempt) == (1, 1):
                raise ValueError("once")

        call_wsgi(self.stream.wsgi_handler(self.logged(react)), without_attempt(self.headers), self.body)
        self.writer.subscribe("others", queue="jobs", start=0)
        handler = self.stream.sqs_handler(self.logged(react))
        self.assertRaises(ValueError, self.store.deliver, "others", handler)
        self.store.deliver("others", handler)
        self.assertEqual(attempts, [None, None, None, 1, 1, 2, 1])
        self.assertIn("'paid' at position 1, in attempt 1", self.last_log())

    def test_the_store_in_memory_takes_a_leat_next_only_if_it_names_an_event_of_the_call(self):
        results = [{"statusCode": 413, "headers": {"leat-next": text}} for text in ["0", "3", "-1", "1.0", "1,1", ""]]
        results.append({"statusCode": 200, "headers": {"leat-next": "9"}})
        results.append({"statusCode": 422, "headers": {"leat-next": "2", "leat-refused": "1"}})
        for result in results:
            self.assertRaises(RuntimeError, self.store.deliver, "mails", lambda *_, result=result: result)
        self.store.deliver("mails", self.stream.wsgi_handler(self.logged()))
        self.assertEqual(self.tried, [0, 1, 2])

    @skipIf(sys.version_info < (3, 14), "annotations are evaluated at once")
    def test_a_reaction_may_have_an_annotation_that_only_a_type_checker_knows(self) -> None:
        def react(event: Unknown, _: object) -> None:  # noqa: F821
            self.tried.append(event.position)

        self.store.deliver("mails", self.stream.wsgi_handler({"mails": react}))
        self.assertEqual(self.tried, [0, 1, 2])

    def test_concurrency_needs_a_whole_number_and_a_webhook(self):
        create = self.stream.wsgi_handler
        self.assertRaisesRegex(TypeError, "start of a tag", create, self.logged(), group_by_tag="")
        for number in [0, 1.5, True]:
            self.assertRaisesRegex(ValueError, "at least 1", create, self.logged(), concurrency=number)
        self.assertRaisesRegex(TypeError, "no option", self.stream.sqs_handler, self.logged(), concurrency=2)


class HandlersAsync(Handlers):
    client = AsyncEventStream
    ways_to_leave_the_request = (("lambda_handler", {}), ("wsgi_handler", {}))

    def reaction(self, function):
        async def react(*arguments):
            await asyncio.to_thread(function, *arguments)

        return react

    def test_all_blocking_calls_run_their_reactions_in_one_loop(self):
        loops = set()
        handler = self.stream.lambda_handler({"mails": lambda *_: loops.add(asyncio.get_running_loop())})
        for _ in range(2):
            call_lambda(handler, self.headers, self.body)
        self.assertEqual(len(loops), 1)


class Quiet(WSGIRequestHandler):
    def log_message(self, *_):
        pass


class WithLeat(ClientCase):
    def test_leat_parks_a_bad_event_at_once_and_names_its_limit_and_history(self):
        hide_log(self)
        seen = SimpleQueue()

        def react(event, context):
            seen.put((event.position, context.history, context.seconds_left <= 20))
            if event.position == 1:
                raise BadEventError("never")

        handler = self.stream.wsgi_handler({"mails": react})
        server = self.enterContext(make_server("127.0.0.1", 0, handler, handler_class=Quiet))
        Thread(target=server.serve_forever, args=[0.01]).start()
        self.addCleanup(server.shutdown)
        self.stream.append(PAYMENTS)
        self.stream.subscribe("mails", url=f"http://127.0.0.1:{server.server_port}/", start=0, timeout=20)
        self.addCleanup(self.stream.unsubscribe, "mails")
        history = self.stream.read().cursor.history
        self.assertEqual([seen.get(timeout=WAIT_SECONDS) for _ in range(3)], [(n, history, True) for n in range(3)])
        path = f"basins/{self.basin}/subscriptions/mails/parked"
        wait_until(lambda: call("GET", path)["parked"])
        parked = call("GET", path)
        self.assertEqual([copy["event"]["position"] for copy in parked["parked"]], [1])
