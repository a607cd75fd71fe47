"""Causes all incidents at once, each on a store of its own, and checks the alerts, the logs and the dashboard."""

import asyncio
import json
import re
import subprocess
import sys
import time
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

from tests.monitoring.incidents import INCIDENTS, Incident
from tests.monitoring.prometheus import LONGEST_RULE_SECONDS, RULES, Prometheus
from tests.monitoring.stacks import Functions, Servers, Stack, wait_until_ready

TIMEOUT_SECONDS = 180


@dataclass
class Trial:
    """An incident on servers or on functions."""

    incident: Incident
    stack: Stack
    # The names and summaries of the alerts so far.
    fired: set[tuple[str, str]] = field(default_factory=set)
    # The names of the alerts that fire or are pending now, and of those that have ended.
    active: set[str] = field(default_factory=set)
    ended: set[str] = field(default_factory=set)
    has_finished: bool = False

    async def cause(self) -> None:
        await self.incident.cause(self.stack)
        self.has_finished = True

    def note_active(self, active: set[str]) -> None:
        self.ended = (self.ended | self.active) - active
        self.active = active

    @property
    def name(self) -> str:
        return self.stack.log.stem

    def missing(self) -> list[str]:
        problems = []
        if self.incident.must_finish and not self.has_finished:
            problems.append("its steps have not finished")
        if isinstance(self.stack, Servers):
            for alert, text in self.incident.alerts.items():
                if not any(name == alert and text in summary for name, summary in self.fired):
                    problems.append(f"{alert} has not fired with the text '{text}'")
            problems += [f"{alert} has not begun and ended" for alert in self.incident.passing - self.ended]
        texts = self.incident.logged
        if texts and not any(all(text in line for text in texts) for line in self.stack.warnings()):
            problems.append(f"no line of the log has {texts}")
        return problems

    def unexpected(self) -> list[str]:
        allowed = self.incident.alerts.keys() | self.incident.consequences | self.incident.passing
        problems = [f"{name} has fired: {summary}" for name, summary in self.fired if name not in allowed]
        if not self.incident.logged:
            problems += self.stack.warnings()
        log = self.stack.log.read_text()
        return problems + [f"the log has the secret {secret}" for secret in self.stack.secrets if secret in log]


async def deploy(cleanup: ExitStack, leat: Path, folder: Path, incidents: list[Incident]) -> list[Trial]:
    trials = []
    for incident in incidents:
        servers = Servers(cleanup, folder / f"leat-{incident.name}.log", incident.host)
        await servers.deploy(leat, incident.servers)
        trials.append(Trial(incident, servers))
        if incident.function is not None:
            functions = Functions(cleanup, folder / f"functions-{incident.name}.log")
            await functions.deploy(leat, incident.function)
            trials.append(Trial(incident, functions))
    return trials


async def observe(prometheus: Prometheus, trials: list[Trial]) -> None:
    """Causes the incidents, and collects the alerts until nothing is missing or the time is over."""
    async with asyncio.TaskGroup() as group:
        tasks = []
        for trial in trials:
            tasks.append(group.create_task(trial.cause()))
            if isinstance(trial.stack, Functions):
                tasks.append(group.create_task(trial.stack.sweep_regularly()))
            await asyncio.sleep(0.5)
        began = time.monotonic()
        while (seconds := time.monotonic() - began) < TIMEOUT_SECONDS:
            await asyncio.sleep(2)
            firing = await prometheus.firing()
            for trial in trials:
                trial.fired |= firing[trial.name]
                if trial.incident.passing:
                    trial.note_active(await prometheus.active(trial.name))
            if seconds > LONGEST_RULE_SECONDS and not any(trial.missing() for trial in trials):
                break
        for task in tasks:
            task.cancel()


async def check_metrics(servers: Servers) -> list[str]:
    status, text = await servers.send("GET", "/metrics")
    assert status == 200, text
    command = ["promtool", "check", "metrics"]
    lint = await asyncio.to_thread(subprocess.run, command, input=text, text=True, capture_output=True)
    return [f"promtool rejects the metrics: {lint.stderr}"] if lint.returncode else []


async def check_zeros(prometheus: Prometheus) -> list[str]:
    """Each counter of an alert must exist before the first incident."""
    counters = [counter for rules in RULES for counter in re.findall(r"(?:increase|rate)\((.+?)\[", rules.read_text())]
    # A ratio of latencies does not depend on the first request.
    counters = [counter for counter in counters if "duration_seconds" not in counter]
    return [f"{counter} does not begin at 0" for counter in counters if not await prometheus.query(f"{counter} == 0")]


async def check_dashboard(prometheus: Prometheus, jobs: list[str]) -> list[str]:
    """Each query must be valid, and have data for some job."""
    problems = []
    for panel in json.loads(Path("infra/grafana/dashboard.json").read_text())["panels"]:
        for target in panel["targets"]:
            expression = target["expr"].replace("$__rate_interval", "1m")
            if not any([await prometheus.query(expression.replace("$job", job)) for job in jobs]):
                problems.append(f"the panel '{panel['title']}' has no data for {expression}")
    return problems


async def check_rules(prometheus: Prometheus) -> list[str]:
    """Each rule must evaluate, and link to its own section of the manual."""
    problems = []
    for group in (await prometheus.get("rules"))["groups"]:
        for rule in group["rules"]:
            page, anchor = rule["annotations"]["runbook_url"].split("#")
            if anchor != rule["name"].lower() or f"\n### {rule['name']}\n" not in Path(page).read_text():
                problems.append(f"{rule['name']} has no section in {page}")
            if rule["health"] != "ok":
                problems.append(f"{rule['name']} cannot be evaluated: {rule.get('lastError')}")
    return problems


async def main(leat: Path, folder: Path, names: list[str]) -> list[str]:
    known = {incident.name: incident for incident in INCIDENTS}
    with ExitStack() as cleanup:
        trials = await deploy(cleanup, leat, folder, [known[name] for name in names or known])
        jobs = {trial.name: trial.stack for trial in trials if isinstance(trial.stack, Servers)}
        prometheus = Prometheus(cleanup, folder, jobs)
        await wait_until_ready(prometheus.url, "/-/ready")
        async with asyncio.timeout(TIMEOUT_SECONDS):
            while len(await prometheus.query("up == 1")) < sum(len(job.addresses) for job in jobs.values()):
                await asyncio.sleep(1)
        problems = await check_zeros(prometheus)

        await observe(prometheus, trials)
        for trial in trials:
            found = trial.missing() + trial.unexpected()
            print(f"{'FAILED' if found else 'ok':7}{trial.name:32}", *sorted({name for name, _ in trial.fired}))
            problems += [f"{trial.name}: {problem}" for problem in found]
        problems += await check_rules(prometheus)
        # Some panels have data only during a certain incident.
        if not names:
            problems += await check_dashboard(prometheus, list(jobs))
        for servers in jobs.values():
            problems += await check_metrics(servers)
        return problems


if __name__ == "__main__":
    failures = asyncio.run(main(Path(sys.argv[1]), Path(sys.argv[2]), sys.argv[3:]))
    sys.exit("\n".join(failures) or None)
