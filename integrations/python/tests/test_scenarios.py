"""Runs the scenarios for models that all clients share. Their README explains the fields."""

import asyncio
import json
import logging
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest.mock import patch

from pages import reads_alone
from support import WAIT_SECONDS, ClientCase, everywhere, needs_leat

from leat_events import Event, LeatError, Model, capacity
from leat_events.events.due_time import moment_of
from leat_events.http.api import Api

FILES = [Path(__file__).parents[2] / "scenarios" / name for name in ["models.json", "retries.json"]]
SCENARIOS = [scenario for file in FILES for scenario in json.loads(file.read_text("utf-8"))]
EXPECTATIONS = {"is", "outcome", "saw", "error", "requests", "received", "data", "tags"}
KINDS_OF_REQUESTS = {"GET": "reads", "POST": "appends", "PUT": "saves"}


class AbortedError(Exception):
    pass


def fragile(total, event):
    if event.data < 0:
        raise ValueError("negative")
    return total + event.data if event.data else float("nan")


def carts(state, event):
    if event.type == "opened":
        state["open"] = {"cents": 0}
        state["all"].append(state["open"])
    else:
        state["open"]["cents"] += event.data
    return state


def event_of(description):
    fields = dict(description)
    due_ms = fields.pop("dueAt", None)
    return Event(**fields, due_at=None if due_ms is None else moment_of(due_ms))


def model_of(description):
    uses = description.get("uses")
    if "capacity" in description:
        return capacity(uses, description["capacity"])
    factor = description.get("factor", 1)
    folds = {
        "sum": lambda total, event: total + factor * event.data,
        "count": lambda count, _: count + 1,
        "fragile": fragile,
        "carts": carts,
    }
    return Model(
        description["name"],
        description["query"],
        {"open": None, "all": []} if description["fold"] == "carts" else description.get("initial", 0),
        folds[description["fold"]],
        version=description.get("version", 1),
        conflicts=description.get("conflictsWith"),
        uses=uses,
        left=uses and int,
        erased=description.get("erased"),
        from_=description.get("from", "start"),
    )


class Traffic:
    """The requests of one step, and what happens between them."""

    def __init__(self, step, run):
        self.step = step
        self.run = run
        self.requests = dict.fromkeys(KINDS_OF_REQUESTS.values(), 0)
        self.received = 0
        self.later_steps = list(step.get("beforeLaterPages", []))

    def before(self, request):
        if request.method == "GET" and self.requests["reads"] == self.step.get("abortAfterReads"):
            raise AbortedError
        if request.method in KINDS_OF_REQUESTS:
            self.requests[KINDS_OF_REQUESTS[request.method]] += 1
        if request.query.get("after") is not None and self.later_steps:
            self.run([self.later_steps.pop(0)])

    def after(self, request, answer):
        self.received += len(answer.body.get("events", []))
        if request.method == "GET" and self.requests["reads"] == 1:
            self.run(self.step.get("afterFirstPage", []))


class Scenarios(ClientCase):
    def play(self, scenario):
        self.scenario = scenario
        self.clients = {}
        # The last entry is that of the innermost step.
        self.running = []
        exchange = Api.exchange

        async def watched(api, request, stop=None):
            async def call(function, *arguments):
                return await asyncio.to_thread(function, *arguments) if api.runtime.is_async else function(*arguments)

            is_look_before_save = request.query.get("limit") == 1 and request.query.get("state")
            if is_look_before_save:
                return await exchange(api, request, stop)
            traffic = self.running[-1]
            await call(traffic.before, request)
            answer = await exchange(api, request, stop)
            await call(traffic.after, request, answer)
            return answer

        with (
            reads_alone(),
            patch.object(Api, "exchange", watched),
            patch.object(logging.getLogger("leat_events"), "disabled", True),
        ):
            self.run_steps(scenario["steps"])

    def run_steps(self, steps):
        for step in steps:
            client = self.client_of(
                step.get("client", "other" if step["do"] in ("append", "erase", "trim") else "main")
            )
            traffic = Traffic(step, self.run_steps)
            self.running.append(traffic)
            try:
                seen = getattr(self, f"do_{step['do']}")(client, step) or {}
            except (LeatError, TypeError, AbortedError) as error:
                if "error" not in step:
                    raise
                seen = {"error": {TypeError: "bad_model", AbortedError: "aborted"}.get(type(error)) or error.code}
            self.running.pop()
            seen |= {"requests": traffic.requests, "received": traffic.received}
            expected = {field: step[field] for field in EXPECTATIONS & step.keys()}
            self.assertEqual({field: seen.get(field) for field in expected}, expected, step)

    def client_of(self, name):
        if name not in self.clients:
            options = self.scenario.get("clients", {}).get(name, {})
            self.clients[name] = self.new_stream(
                code_version=options.get("codeVersion", ""),
                erased=options.get("erased", "error"),
                timeout=options.get("timeoutMs", 30_000) / 1_000,
                # The steps happen between pages, so those must come one after the other.
                extra_reads=0,
            )
        return self.clients[name]

    def do_append(self, client, step):
        events = [event_of(event) for event in step["events"]] * step.get("times", 1)
        for first in range(0, len(events), 1_000):
            client.append(events[first : first + 1_000])

    def do_erase(self, client, step):
        client.erase([{"tags": [step["tag"]]}])

    def do_trim(self, client, step):
        self.post(
            "shop", "records", {"records": [{"headers": [["", "trim"]], "body": step["before"].to_bytes(8).decode()}]}
        )
        with self.assertRaisesRegex(LeatError, "trimmed"):
            for _ in range(5 * WAIT_SECONDS):
                client.read()
                time.sleep(0.2)

    def do_dropStates(self, client, _):
        client.drop_states()

    def do_read(self, client, step):
        events = client.read([{"tags": [step["tag"]]}]).events
        self.assertEqual([event for event in events if event.metadata], [])
        return {"data": [event.data for event in events], "tags": [event.tags for event in events]}

    def do_state(self, client, step):
        state = client.state(model_of(self.scenario["models"][step["model"]]))
        return {"is": state if isinstance(state, int) else state["all"][0]["cents"]}

    def do_decide(self, client, step):
        saw = []

        def decision(*states):
            saw.append(list(states))
            if len(saw) == 1:
                # In this thread, a command on the same model would be an error of the program.
                with ThreadPoolExecutor(1) as other:
                    other.submit(self.run_steps, step.get("meanwhile", [])).result()
            is_allowed = "needs" not in step or sum(states) >= step["needs"]
            return [event_of(event) for event in step["events"] if is_allowed]

        models = [model_of(self.scenario["models"][name]) for name in step["models"]]
        options = {"command_name": "command", "input": step["input"]} if "input" in step else {}
        appended = client.decide(models, decision, command_id=step.get("commandId"), **options)
        return {"saw": saw, "outcome": "refused" if not appended else "repeat" if appended.is_repeat else "stored"}


def add_test(scenario):
    def test(self):
        self.play(scenario)

    has_trim = any(step["do"] == "trim" for step in scenario["steps"])
    setattr(Scenarios, "test_" + scenario["name"].replace(" ", "_"), needs_leat(test) if has_trim else test)


for scenario in SCENARIOS:
    if "python" not in scenario.get("except", []):
        add_test(scenario)
everywhere(Scenarios)
