"""The checks of a stack on AWS, for `--stack`."""

from __future__ import annotations

import json
import re
import secrets
import statistics
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.parse import SplitResult, urlsplit

from smoke_checks.client import RECORD_BYTES, Client, Failure, Target, UnexpectedStatus, check, tally

LARGE_RECORD_BYTES = 900_000
RACE_APPENDS = 4
# The first round starts the environments of the function, so only the later ones are close races.
RACE_ROUNDS = 5
EXPRESS_APPENDS = 10
# The limit of concurrent invocations that a new account may have.
LOW_CONCURRENCY = 10
# Longer than any invocation, because the AWS command line would send it again after a timeout.
INVOCATION_TIMEOUT_SECONDS = 930


class Stack:
    """A stack of template.yaml. It reaches AWS through the AWS command line, so with the same credentials."""

    def __init__(self, name: str, region: str | None) -> None:
        self.name = name
        self.options = [f"--region={region}"] if region else []
        try:
            [found] = self.aws("cloudformation", "describe-stacks", f"--stack-name={name}")["Stacks"]
        except Failure as failure:
            advice = ". Check the name, --region and AWS_PROFILE" if "does not exist" in str(failure) else ""
            raise Failure(f"{failure}{advice}") from None
        self.region = found["StackId"].split(":")[3]
        self.outputs = {output["OutputKey"]: output["OutputValue"] for output in found.get("Outputs", [])}
        if not self.outputs and found["StackStatus"] not in ("CREATE_COMPLETE", "UPDATE_COMPLETE"):
            raise Failure(f"the stack {name} is not deployed: its status is {found['StackStatus']}")
        listing = self.aws("cloudformation", "list-stack-resources", f"--stack-name={name}")
        self.resources = listing["StackResourceSummaries"]
        self.functions = self.ids_of("AWS::Lambda::Function")
        self.secret = self.ids_of("AWS::SecretsManager::Secret").get("RootToken")
        # The stack of an application may also have an output Endpoint, which must not get the token.
        if not (self.secret and "Sweeper" in self.functions and "Endpoint" in self.outputs):
            nested = [stack_id.split("/")[1] for stack_id in self.ids_of("AWS::CloudFormation::Stack").values()]
            advice = f"a stack that it nests: {', '.join(nested)}" if nested else "the stack of Leat's template.yaml"
            raise Failure(f"the stack {name} lacks the root token, the sweeper or the endpoint of Leat. Name {advice}")

    def aws(self, service: str, operation: str, *arguments: str) -> Any:
        command = ["aws", service, operation, *arguments, "--output=json", *self.options]
        try:
            ran = subprocess.run(command, capture_output=True, text=True, check=False)
        except OSError as error:
            raise Failure(f"--stack needs the AWS command line, but `aws` cannot be run: {error.strerror}") from None
        if ran.returncode != 0:
            raise Failure(f"`aws {service} {operation}` has failed: {' '.join(ran.stderr.split())}")
        return json.loads(ran.stdout)

    def ids_of(self, resource_type: str) -> dict[str, str]:
        """The ids of the resources of a type, by their names in the template."""
        return {
            resource["LogicalResourceId"]: resource["PhysicalResourceId"]
            for resource in self.resources
            if resource["ResourceType"] == resource_type and resource.get("PhysicalResourceId")
        }

    def target(self, url: SplitResult | None) -> Target:
        secret = self.aws("secretsmanager", "get-secret-value", f"--secret-id={self.secret}")
        # During a rotation, the secret has two tokens. A line that begins with `#` is a comment.
        lines = [line.strip() for line in secret.get("SecretString", "").splitlines() if line.strip()]
        tokens = [line for line in lines if not line.startswith("#")]
        if not tokens or not re.fullmatch("[!-~]+", tokens[0]):
            raise Failure(f"the secret {self.secret} must have a token on each line, without spaces and in ASCII")
        advice = f"The token is from the secret {self.secret}, whose changes Leat notices within a minute"
        if url:
            return Target(url, tokens[0], advice)
        endpoint, log_group = urlsplit(self.outputs["Endpoint"]), self.outputs.get("LogGroupName", "")
        return Target(endpoint, tokens[0], advice, log_group, is_function_url=bool(self.ids_of("AWS::Lambda::Url")))

    def invoke(self, function: str, event: object) -> Any:
        """Invokes a function, and returns its result."""
        with tempfile.TemporaryDirectory() as folder:
            # The versions of the AWS command line differ in how they read a payload that is not in a file.
            payload, file = Path(folder, "event"), Path(folder, "result")
            payload.write_text(json.dumps(event), encoding="utf-8")
            flags = [f"--payload=fileb://{payload}", f"--cli-read-timeout={INVOCATION_TIMEOUT_SECONDS}"]
            response = self.aws("lambda", "invoke", f"--function-name={self.functions[function]}", *flags, str(file))
            result = file.read_text(encoding="utf-8")
        if "FunctionError" in response:
            raise Failure(f"the function {function} has failed: {result[:2000]}")
        return json.loads(result)


class StackChecks:
    """Tests what only AWS can show. Each step returns its finding, and the others still run if one fails."""

    def __init__(self, stack: Stack, target: Target, basin: str) -> None:
        self.stack, self.target, self.basin = stack, target, basin
        self.failed: list[str] = []
        self.warnings: list[str] = []
        self.alarm_states: dict[str, str] = {}
        self.start = 0.0

    def step(self, name: str, run: Callable[[], str]) -> None:
        # The name comes first, so that a person sees which step takes long.
        print(f"| {name:<36} | ", end="", flush=True)
        self.restart_clock()
        try:
            finding = run()
        except Failure as failure:
            finding = f"FAILED: {failure}"
            self.failed.append(name)
        print(f"{1000 * (time.perf_counter() - self.start):>12.0f} | {finding} |", flush=True)

    def restart_clock(self) -> None:
        """Leaves the preparation of a step out of its time."""
        self.start = time.perf_counter()

    def report_on_basin(self, idle_seconds: float) -> None:
        print(f"\n| {'Step':<36} | Milliseconds | Finding |\n|{'-' * 38}|{'-' * 13}:|---|", flush=True)
        self.step("limit of concurrent invocations", self.concurrency)
        self.step(f"append and read {LARGE_RECORD_BYTES // 1000} kB", self.large_record)
        self.step(f"race {RACE_APPENDS} appends with conditions", self.race)
        self.step(f"append after {idle_seconds:g} idle seconds", lambda: self.append_after_pause(idle_seconds))
        self.step("append to an express stream", self.express)

    def report_on_functions(self) -> None:
        self.step("invoke the sweeper", self.sweep)
        self.step("invoke the backup", self.backup)
        self.step("invoke the delivery function", self.delivery)

    def report_on_alarms(self) -> None:
        self.step("list the alarms", self.alarms)
        print("\nThe times for the limit, invocations and alarms include the start of the AWS command line.")
        if self.alarm_states:
            print(f"\n| {'Alarm':<36} | {'State':<17} |\n|{'-' * 38}|{'-' * 19}|")
            for name, state in self.alarm_states.items():
                print(f"| {name:<36} | {state:<17} |")
        if "INSUFFICIENT_DATA" in self.alarm_states.values():
            print("\nA new alarm has INSUFFICIENT_DATA until it is first evaluated, or its function has first run.")

    def new_stream(self, name: str, config: object) -> tuple[Client, str]:
        """Returns a connection, and the path of the records. Each step has a stream of its own."""
        client = Client(self.target, self.basin)
        client.call("PUT", f"/streams/{name}", 201, config)
        return client, f"/streams/{name}/records"

    @staticmethod
    def append(client: Client, path: str, body: str, seq_num: int) -> float:
        start = time.perf_counter()
        client.call("POST", path, 200, {"records": [{"body": body}], "match_seq_num": seq_num})
        return time.perf_counter() - start

    @staticmethod
    def check_records(client: Client, path: str, bodies: list[str]) -> None:
        stored = [record["body"] for record in client.call("GET", f"{path}?seq_num=0", 200)["records"]]
        check(stored == bodies, "the acknowledged records", stored)

    def concurrency(self) -> str:
        limit = self.stack.aws("lambda", "get-account-settings")["AccountLimit"]["ConcurrentExecutions"]
        if limit <= LOW_CONCURRENCY:
            self.warnings.append(
                f"this account allows only {limit} concurrent invocations in {self.stack.region}, so a few followers "
                'can make appends fail with 429. Raise the quota "Concurrent executions" of Lambda in Service Quotas'
            )
        return f"{limit} for all functions in {self.stack.region}"

    def large_record(self) -> str:
        client, path = self.new_stream("large", {})
        body = secrets.token_hex(LARGE_RECORD_BYTES // 2)
        self.restart_clock()
        seconds = self.append(client, path, body, 0)
        self.check_records(client, path, [body])
        return f"the record is unchanged; the append took {1000 * seconds:.0f} ms"

    def race(self) -> str:
        """Concurrent requests run in different environments, so only the conditional writes of S3 can decide."""
        reader, path = self.new_stream("race", {})
        clients = [Client(self.target, self.basin) for _ in range(RACE_APPENDS)]
        winners: list[str] = []

        def wins(client: Client, body: str) -> bool:
            try:
                self.append(client, path, body, len(winners))
            except UnexpectedStatus as failure:
                if failure.status != 412:
                    raise
                return False
            return True

        self.restart_clock()
        for _ in range(RACE_ROUNDS):
            bodies = [secrets.token_hex(8) for _ in clients]
            with ThreadPoolExecutor(RACE_APPENDS) as threads:
                won = [body for body, has_won in zip(bodies, threads.map(wins, clients, bodies)) if has_won]
            check(len(won) == 1, "that exactly one append succeeds", len(won))
            winners += won
        self.check_records(reader, path, winners)
        return f"exactly one succeeded in each of {RACE_ROUNDS} rounds"

    def append_after_pause(self, seconds: float) -> str:
        client, path = self.new_stream("idle", {})
        self.append(client, path, "before", 0)
        # The step tests the connections of the function, and a gateway may close this one meanwhile.
        client.connection.close()
        time.sleep(seconds)
        self.restart_clock()
        appending = self.append(client, path, "after", 1)
        self.check_records(client, path, ["before", "after"])
        return f"the record is stored once; connecting and appending took {1000 * appending:.0f} ms"

    def express(self) -> str:
        if "ExpressBucketName" not in self.stack.outputs:
            return "skipped, because the stack has no express store"
        client, path = self.new_stream("express", {"storage_class": "express"})
        bodies = [secrets.token_hex(RECORD_BYTES // 2) for _ in range(EXPRESS_APPENDS)]
        self.restart_clock()
        seconds = [self.append(client, path, body, seq_num) for seq_num, body in enumerate(bodies)]
        self.check_records(client, path, bodies)
        return (
            f"{EXPRESS_APPENDS} records are stored; the median append took {1000 * statistics.median(seconds):.0f} ms"
        )

    def sweep(self) -> str:
        report = self.stack.invoke("Sweeper", {})
        return f"the sweep succeeded; objects removed: {report['objects_removed']}"

    def backup(self) -> str:
        """The function makes a generation only if one is due."""
        if "Backup" not in self.stack.functions:
            return "skipped, because the stack has no backup"
        newest = self.stack.invoke("Backup", {})
        if newest is None:
            return "the first generation is unfinished, and the next invocation continues it"
        return f"the newest generation began at {newest['started_at']}; streams: {newest['streams']}"

    def delivery(self) -> str:
        if "Delivery" not in self.stack.functions:
            return "skipped, because the stack has no subscriptions"
        self.stack.invoke("Delivery", {"Records": []})
        return "it starts, and accepts an empty batch of messages"

    def alarms(self) -> str:
        ids = self.stack.ids_of("AWS::CloudWatch::Alarm")
        # Without names, AWS would list all alarms of the account.
        if not ids:
            return "the stack has none"
        alarms = self.stack.aws("cloudwatch", "describe-alarms", "--alarm-names", *ids.values())["MetricAlarms"]
        found = {alarm["AlarmName"]: alarm for alarm in alarms}
        for name, alarm_id in sorted(ids.items()):
            self.alarm_states[name] = found[alarm_id]["StateValue"] if alarm_id in found else "missing"
            if self.alarm_states[name] == "ALARM":
                self.warnings.append(f"{name} is raised: {found[alarm_id].get('AlarmDescription', 'see CloudWatch')}")
        states = Counter(self.alarm_states.values())
        check("missing" not in states, "all alarms of the stack", tally(states))
        return tally(states)
