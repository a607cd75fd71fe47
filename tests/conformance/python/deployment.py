"""Deploys template.yaml to MiniStack, and uses it.

`EDITS` in localstack/stack.py lists what the emulator needs changed.

For a feature that sends new requests to AWS, add a step that uses it before "no function has logged a problem". That
step also finds denied requests that no client notices. For a new permission, add a line to NEEDED.
"""

import http.client
import json
import os
import re
import secrets
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from calls import failure_of, send
from stack import (
    EVERYTHING,
    TEMPLATE,
    Failure,
    Stack,
    Template,
    emulator,
    free_port,
    load,
    objects_with,
    wait_for,
    wait_until_listening,
    with_endpoint,
)
from steps import STEPS, finish, reported, step

ROOT = TEMPLATE.parent
# The folder has one file, the template of the last release.
[RELEASED] = (ROOT / "tests/compatibility/templates").glob("*.yaml")
# Large enough for an object of its own.
LARGE = "x" * 50_000
# Queues that subscriptions may use.
QUEUES = {name: f"arn:aws:sqs:us-east-1:000000000000:{name}" for name in ("jobs", "jobs.fifo", "deadlines")}
# Longer than the time for which the delivery function waits for further events, so that it needs a reminder.
DELAY_MS = 8_000

running = ExitStack()


class Leat(Stack):
    """A stack and a client of its API."""

    def __init__(self, name: str, region: str = "us-east-1") -> None:
        super().__init__(aws, name, region)
        self.url = running.enter_context(self.serve())

    def deploy(self, template: Template, parameters: dict[str, str]) -> None:
        super().deploy(with_endpoint(template, self.url), parameters)

    def call(self, method: str, path: str, body: object = None) -> Any:
        return send(
            method, f"{self.url}/v1{path}", body, {"authorization": f"Bearer {self.token()}", "s2-basin": "test-basin"}
        )

    def append(self, body: str = LARGE) -> str:
        """Appends to a new stream, and returns its name."""
        stream = secrets.token_hex(4)
        self.call("PUT", "/basins/test-basin", {"config": {"create_stream_on_append": True}})
        self.call("POST", f"/streams/{stream}/records", {"records": [{"body": body}]})
        return stream

    def keys(self, bucket: str, prefix: str) -> list[str]:
        found = aws.client("s3", self.region).list_objects_v2(Bucket=self.outputs[bucket], Prefix=prefix)
        return [listed["Key"] for listed in found.get("Contents", [])]

    def smoke(self, token: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, ROOT / "infra/smoke", self.url, "--samples", "3"]
        return subprocess.run(command, env={"LEAT_ROOT_TOKEN": token}, capture_output=True, text=True, check=False)

    def assert_passes_smoke_test(self) -> None:
        ran = self.smoke(self.token())
        assert ran.returncode == 0, ran
        assert len(re.findall(r"^\| [a-z, ]+(\| +[0-9.]+ ){5}\|$", ran.stdout, re.MULTILINE)) == 8, ran.stdout
        assert ran.stdout.count("| arrive") == 3 and "appends at once" not in ran.stdout, ran.stdout
        # The emulator passes all JSON as a string, also if it is compressed.
        assert "is changed by the gateway, and refused by Leat" in ran.stdout and "| get 400" in ran.stdout, ran.stdout
        assert "--sweep-and-backup" in unchecked(ran)["the sweeper, backup, delivery and alarms on AWS"], ran.stdout
        self.assert_has_no_smoke_basin()

    def assert_has_no_smoke_basin(self) -> None:
        basins = self.call("GET", "/basins?prefix=smoke-")["basins"]
        assert all(basin["deleted_at"] for basin in basins), basins


def smoke_stack(name: str, *flags: str, **variables: str) -> subprocess.CompletedProcess[str]:
    """Runs `infra/smoke --stack` with the AWS command line of this environment, which can reach only the emulator."""
    emulated = {
        "PATH": str(Path(sys.executable).parent),
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        "AWS_ENDPOINT_URL": f"http://127.0.0.1:{aws.port}",
        "AWS_ACCESS_KEY_ID": "test",
        "AWS_SECRET_ACCESS_KEY": "test",
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_EC2_METADATA_DISABLED": "true",
    }
    command = [sys.executable, ROOT / "infra/smoke", "--stack", name, "--samples", "1", "--idle-seconds", "0.5", *flags]
    return subprocess.run(command, env=emulated | variables, capture_output=True, text=True, check=False)


def findings(ran: subprocess.CompletedProcess[str]) -> dict[str, str]:
    """The findings of the steps that have a time, by their names."""
    return dict(re.findall(r"^\| ([^|]+?) +\| +[0-9]+ \| ([^|]+) \|$", ran.stdout, re.MULTILINE))


def unchecked(ran: subprocess.CompletedProcess[str]) -> dict[str, str]:
    """What the smoke test has not checked, with its advice."""
    return dict(re.findall(r"^Not checked: (.+?)\. (.+)$", ran.stdout, re.MULTILINE))


@step("the template is deployed with subscriptions and backups")
def deploy() -> None:
    leat.deploy(load(), EVERYTHING | {"SubscriptionQueues": ",".join(QUEUES.values())})
    assert "401" in failure_of(send, "GET", f"{leat.url}/v1/basins", None, {})


@step("the example places, pays and ships an order")
def order() -> None:
    port = free_port()
    variables = {"PATH": os.environ["PATH"], "LEAT_URL": leat.url, "LEAT_TOKEN": leat.token(), "PORT": str(port)}
    command = ["node", "server.ts"]
    with subprocess.Popen(command, cwd=os.environ["LEAT_EXAMPLE"], env=variables, stdout=subprocess.DEVNULL) as service:
        try:
            wait_until_listening("the example", service, port)
            orders = f"http://127.0.0.1:{port}/orders"
            items = [{"name": "Mug", "quantity": 2, "cents": 1600}]
            commands = {"place": {"items": items}, "pay": {"cents": 3200}, "ship": {"carrier": "DHL"}}
            for seq_num, (name, details) in enumerate(commands.items()):
                assert send("POST", f"{orders}/A1/{name}", details, {"idempotency-key": "1"})["seqNum"] == seq_num
            # The list comes from the feed. There is no receipt, because a function does not call this machine.
            [listed] = send("GET", orders, None, {})
            assert (listed["id"], listed["status"]) == ("A1", "shipped"), listed
        finally:
            service.kill()


def is_queue_empty() -> bool:
    found = aws.client("sqs").get_queue_attributes(QueueUrl=leat.resources()["DeliveryQueue"], AttributeNames=["All"])
    return all(count == "0" for name, count in found["Attributes"].items() if name.startswith("ApproximateNumber"))


@step("an append reaches the delivery function through the notification of the bucket")
def deliver() -> None:
    for stream in ("wake", "1"):
        leat.call("PUT", f"/stream/chats/{stream}", [])
    leat.call(
        "PUT",
        "/stream/__ds/subscriptions/agents",
        {"type": "pull-wake", "pattern": "chats/*", "wake_stream": "chats/wake"},
    )
    # Otherwise, the message about the new subscription could cause the wake.
    wait_for("an empty queue", is_queue_empty)
    assert leat.call("GET", "/stream/chats/wake") == []
    leat.call("POST", "/stream/chats/1", {"text": "hello"})
    wait_for("the wake", lambda: leat.call("GET", "/stream/chats/wake"))


def receive(queue: str, count: int) -> list[Any]:
    """Takes messages. Returns their events in the order of their arrival, each with the attributes of its message."""
    sqs, events = aws.client("sqs"), []

    def has_all() -> bool:
        received = sqs.receive_message(QueueUrl=queue, MaxNumberOfMessages=10, AttributeNames=["All"])
        for message in received.get("Messages", []):
            [event] = json.loads(message["Body"])["events"]
            events.append(event | message["Attributes"])
            sqs.delete_message(QueueUrl=queue, ReceiptHandle=message["ReceiptHandle"])
        return len(events) >= count

    wait_for(f"{count} messages", has_all)
    return events


@step("the events of a stream reach allowed queues, in groups, and a large one as a reference")
def queues() -> None:
    plain = aws.client("sqs").create_queue(QueueName="jobs")["QueueUrl"]
    fifo = aws.client("sqs").create_queue(QueueName="jobs.fifo", Attributes={"FifoQueue": "true"})["QueueUrl"]
    stream, path = leat.append("first"), "/basins/test-basin/subscriptions"
    assert "SubscriptionQueues" in failure_of(leat.call, "PUT", f"{path}/other", {"stream": stream, "queue": "other"})
    leat.call("PUT", f"{path}/plain", {"stream": stream, "queue": QUEUES["jobs"], "query": [{"types": ["paid"]}]})
    leat.call("PUT", f"{path}/fifo", {"stream": stream, "queue": "jobs.fifo", "group_by_tag": "customer:"})
    # So only the function that appends can cause the delivery.
    wait_for("an empty queue", is_queue_empty)
    paid = [{"type": "paid", "tags": ["eu", f"customer:{number % 2}"], "data": "\uffff"} for number in range(12)]
    others = [{"type": "scanned", "data": LARGE * 6}, {"type": "moved", "tags": ["customer:café 7"]}]
    leat.call("POST", f"/streams/{stream}/events", {"events": paid + others})
    assert sorted(event["position"] for event in receive(plain, 12)) == list(range(1, 13))
    events = {event["position"]: event for event in receive(fifo, 14)}
    in_group = [position for position, event in events.items() if event["MessageGroupId"] == "customer:0"]
    assert in_group == [1, 3, 5, 7, 9, 11]
    assert all(event["MessageDeduplicationId"].endswith(f"-{position}") for position, event in events.items())
    reference = [events[13][field] for field in ("type", "headers", "MessageGroupId")]
    assert reference == ["reference", [["type", "scanned"]], stream]
    assert re.fullmatch("[!-~]+", events[14]["MessageGroupId"]) and json.loads(events[1]["body"]) == "\uffff"
    # These are no duplicates for the queue.
    leat.call("PATCH", f"{path}/fifo", {"position": 14})
    assert [event["position"] for event in receive(fifo, 1)] == [14]


@step("a delayed event is sent no earlier than its time, without a further append or a sweep")
def delay() -> None:
    def sweeps() -> int:
        return sum('"sweep finished"' in line for line in leat.log())

    queue = aws.client("sqs").create_queue(QueueName="deadlines")["QueueUrl"]
    stream, path = leat.append("first"), "/basins/test-basin/subscriptions/deadlines"
    leat.call("PUT", path, {"stream": stream, "queue": "deadlines", "format": "events", "delay_ms": DELAY_MS})
    wait_for("an empty queue", is_queue_empty)
    sweeps_before = sweeps()
    leat.call(
        "POST",
        f"/streams/{stream}/events",
        {"events": [{"type": "ordered", "tags": ["order:1"], "data": {"cents": 900}}]},
    )
    [event] = receive(queue, 1)
    delivered = [event[field] for field in ("position", "type", "tags", "data")]
    assert delivered == [1, "ordered", ["order:1"], {"cents": 900}], event
    # Both times are from the clock of this machine, and a slow machine only adds to their distance.
    assert int(event["SentTimestamp"]) >= event["timestamp"] + DELAY_MS, event
    assert sweeps() == sweeps_before
    # No reminder is left when no event waits.
    wait_for("an empty queue", is_queue_empty)


@step("timers are sent no earlier than their times, without a further append or a sweep")
def timers() -> None:
    queue = aws.client("sqs").create_queue(QueueName="deadlines")["QueueUrl"]
    stream, path = leat.append("first"), "/basins/test-basin/subscriptions/timers"
    leat.call("PATCH", f"/streams/{stream}", {"retention_policy": {"infinite": {}}})
    leat.call("PUT", path, {"stream": stream, "queue": "deadlines", "when": "due"})
    fifo = aws.client("sqs").create_queue(QueueName="jobs.fifo", Attributes={"FifoQueue": "true"})["QueueUrl"]
    leat.call("PUT", f"{path}-fifo", {"stream": stream, "queue": "jobs.fifo", "when": "due"})
    now_ms = int(time.time() * 1000)
    events = [{"type": "reminder", "due_at": now_ms + after_ms} for after_ms in (DELAY_MS, -DELAY_MS)]
    leat.call("POST", f"/streams/{stream}/events", {"events": events})
    for url in (queue, fifo):
        received = receive(url, 2)
        assert sorted(event["position"] for event in received) == [1, 2], received
        assert all(int(event["SentTimestamp"]) >= event["due_at"] for event in received), received
    # No reminder is left when no timer waits.
    wait_for("an empty queue", is_queue_empty)


@step("events are appended on a condition, and found through the index")
def events() -> None:
    path = f"/streams/{leat.append('first')}/events"
    # Enough for a segment of the index.
    seats = [{"type": "booked", "tags": [f"seat:{seat}"]} for seat in range(600)]
    receipt = leat.call("POST", path, {"events": seats})
    assert (receipt["first"], receipt["last"]) == (1, 600)
    wait_for("the index", lambda: leat.call("PUT", path.replace("/events", "/index"))["is_complete"])
    page = leat.call("GET", f"{path}?tag=seat:7")
    assert [event["position"] for event in page["events"]] == [8], page
    again = {"events": [seats[7]], "condition": {"fail_if_events_match": [{"tags": ["seat:7"]}], "after": page["head"]}}
    assert leat.call("POST", path, again)["first"] == 601
    assert "condition_failed" in failure_of(leat.call, "POST", path, again)

    state = {
        "name": "sold-1",
        "query": [{"tags": ["seat:7"]}],
        "position": page["head"],
        "edition": page["edition"],
        "data": 1,
    }
    leat.call("PUT", path.replace("/events", "/state"), state)
    later = leat.call("GET", f"{path}?tag=seat:7&state=sold-1")
    assert later["state"] == {"position": page["head"], "data": 1}, later
    assert [event["position"] for event in later["events"]] == [601], later

    condition = {"fail_if_events_match": [{"tags": ["seat:7"], "tolerate": 1}], "after": page["head"]}
    assert leat.call("POST", path, {"events": [seats[7] | {"id": "second"}], "condition": condition})["first"] == 602
    third = {"events": [seats[7] | {"id": "third"}], "condition": condition}
    assert "condition_failed" in failure_of(leat.call, "POST", path, third)


@step("an erasure rewrites a chunk, and leaves its record and its marker")
def erase() -> None:
    path = f"/streams/{leat.append('first')}"
    moved = [{"type": "moved", "tags": [f"customer:{number}"], "data": LARGE} for number in (7, 8)]
    leat.call("POST", f"{path}/events", {"events": moved})
    before = set(leat.keys("BucketName", "leat/data/"))
    wait_for(
        "the erasure", lambda: leat.call("POST", f"{path}/erase", {"query": [{"tags": ["customer:7"]}]})["is_complete"]
    )
    erased, kept = leat.call("GET", f"{path}/events?type=moved")["events"]
    assert erased["erased"] and not erased.get("data") and kept["data"] == LARGE, erased
    assert before - set(leat.keys("BucketName", "leat/data/")), "the old chunk is left"
    assert leat.keys("BucketName", "leat/meta/erasures/")
    assert any("/erasure-" in key for key in leat.keys("BucketName", "leat/due/"))


@step("the smoke test passes, and deletes its basin")
def smoke() -> None:
    leat.assert_passes_smoke_test()


@step("the smoke test says why it fails")
def smoke_with_wrong_token() -> None:
    ran = leat.smoke("wrong-token")
    assert ran.returncode == 1 and "401" in ran.stderr and "LEAT_ROOT_TOKEN" in ran.stderr, ran
    ran = leat.smoke('{\n "SecretString": "hidden"\n}')
    assert ran.returncode == 1 and "token alone" in ran.stderr and "hidden" not in ran.stderr, ran


@step("a sweep removes the records of a deleted stream")
def sweep() -> None:
    before = set(leat.keys("BucketName", "leat/data/"))
    stream = leat.append()
    [chunk] = set(leat.keys("BucketName", "leat/data/")) - before
    leat.call("DELETE", f"/streams/{stream}")
    leat.invoke("Sweeper")
    assert leat.keys("BucketName", chunk) == []


@step("the backup function makes a generation, and prunes")
def backup() -> None:
    leat.append()
    newest = leat.invoke("Backup")
    assert newest["streams"] > 0 and newest["bytes"] > len(LARGE) and newest["damage"]["count"] == 0, newest
    assert leat.invoke("Backup") == newest
    assert leat.keys("BackupBucketName", "leat-backup/meta/pruned")


@step("the smoke test finds a stack, invokes its functions, and lists its alarms")
def smoke_of_stack() -> None:
    resources = leat.resources()
    cloudwatch, token = aws.client("cloudwatch"), leat.token()
    cloudwatch.set_alarm_state(AlarmName=resources["LoggedFailuresAlarm"], StateValue="ALARM", StateReason="test")
    set_secret = partial(aws.client("secretsmanager").put_secret_value, SecretId=resources["RootToken"])
    set_secret(SecretString=f"# During a rotation\n{token}\n{secrets.token_hex(24)}\n")
    ran = smoke_stack("leat", "--sweep-and-backup", LEAT_ROOT_TOKEN="token-of-another-stack")
    set_secret(SecretString=token)
    assert ran.returncode == 0 and token not in ran.stdout and "Concurrent executions" not in ran.stdout, ran
    found = findings(ran)
    assert len(found) == 9, found
    assert list(unchecked(ran)) == ["whether a lifecycle rule deletes data", "deliveries to a receiver"], ran
    assert f"leat setup --dry-run --store s3://{leat.outputs['BucketName']}/leat`" in ran.stdout, ran
    assert [name for name in found if "skipped" in found[name]] == ["append to an express stream"], found
    assert leat.invoke("Backup")["started_at"] in found["invoke the backup"], found
    states = dict(re.findall(r"^\| (\w+) +\| ([A-Z_]+) +\|$", ran.stdout, re.MULTILINE))
    alarms = {name for name, it in load()["Resources"].items() if it["Type"] == "AWS::CloudWatch::Alarm"}
    assert states.keys() == alarms & resources.keys() and states["LoggedFailuresAlarm"] == "ALARM", states
    assert "Warning: LoggedFailuresAlarm is raised: Requests or followers fail" in ran.stdout, ran
    leat.assert_has_no_smoke_basin()


class NewAccount(BaseHTTPRequestHandler):
    """Responds to GetAccountSettings of Lambda. The emulator's own limit would also throttle the other steps."""

    def do_GET(self) -> None:
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(json.dumps({"AccountLimit": {"ConcurrentExecutions": 10}}).encode())


class ThrottlingGateway(BaseHTTPRequestHandler):
    """Refuses followers as Lambda does if no invocation is left, and passes other requests on to the stack."""

    def forward(self) -> None:
        status, body = 429, b'{"Message":"Rate Exceeded."}'
        if self.headers["accept"] != "text/event-stream":
            request = self.rfile.read(int(self.headers.get("content-length", 0)))
            with closing(http.client.HTTPConnection(leat.url.removeprefix("http://"))) as connection:
                connection.request(self.command, self.path, request, dict(self.headers))
                response = connection.getresponse()
                status, body = response.status, response.read()
        self.send_response_only(status)
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST = do_PUT = do_DELETE = forward


def serve(handler: type[BaseHTTPRequestHandler]) -> str:
    """Serves until the end of the test. Returns the URL."""
    server = running.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), handler))
    threading.Thread(target=server.serve_forever, daemon=True).start()
    running.callback(server.shutdown)
    return f"http://127.0.0.1:{server.server_port}"


@step("the smoke test continues after a failure, warns a new account, and names a missing permission or stack")
def smoke_of_stack_fails() -> None:
    iam = aws.client("iam")
    actions = ["cloudformation:DescribeStacks", "cloudformation:ListStackResources", "secretsmanager:GetSecretValue"]
    policy = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": actions, "Resource": "*"}]}
    iam.create_user(UserName="newcomer")
    iam.put_user_policy(UserName="newcomer", PolicyName="smoke", PolicyDocument=json.dumps(policy))
    key = iam.create_access_key(UserName="newcomer")["AccessKey"]
    ran = smoke_stack(
        "leat",
        serve(ThrottlingGateway),
        AWS_ACCESS_KEY_ID=key["AccessKeyId"],
        AWS_SECRET_ACCESS_KEY=key["SecretAccessKey"],
        AWS_ENDPOINT_URL_LAMBDA=serve(NewAccount),
    )
    assert ran.returncode == 1 and "have failed: measure the endpoint; list the alarms. " in ran.stderr, ran
    assert re.search(r"^FAILED: GET .* 429 .*Rate Exceeded", ran.stdout, re.MULTILINE), ran
    assert "cloudwatch:DescribeAlarms" in findings(ran)["list the alarms"], ran
    assert "Warning: this account allows only 10 concurrent invocations" in ran.stdout, ran
    assert not [name for name in findings(ran) if name.startswith("invoke")], ran
    leat.assert_has_no_smoke_basin()

    ran = smoke_stack("unknown")
    assert ran.returncode == 1 and "does not exist. Check the name" in ran.stderr, ran
    # Its endpoint must not get the token.
    application = {"Resources": {"Jobs": {"Type": "AWS::SQS::Queue"}}, "Outputs": {"Endpoint": {"Value": leat.url}}}
    Stack(aws, "application").create_or_update(application, {})
    ran = smoke_stack("application")
    assert ran.returncode == 1 and "Name the stack of Leat's template.yaml" in ran.stderr and not ran.stdout, ran


@step("no function has logged a problem")
def log() -> None:
    lines = leat.log()
    assert any('"sweep finished"' in line for line in lines), "the log is missing"
    problems = [line for line in lines if re.search(r'"level":"(WARN|ERROR)"|AccessDenied', line)]
    assert not problems, "\n".join(problems)


@step("the cost alarm counts the time and the requests of every function")
def cost_alarm() -> None:
    resources = load()["Resources"]
    queries = list(objects_with("Id", resources["CostAlarm"]))
    expressions = json.dumps([query.get("Expression") for query in queries])
    assert all(re.search(rf"\b{query['Id']}\b", expressions) for query in queries[1:]), "a metric is not used"
    metrics = {query["Id"]: query["MetricStat"]["Metric"] for query in queries if "MetricStat" in query}
    durations = {
        it["Dimensions"][0]["Value"]["Ref"]: name for name, it in metrics.items() if it["MetricName"] == "Duration"
    }
    for name, resource in resources.items():
        if resource["Type"] == "AWS::Serverless::Function":
            memory = resource["Properties"]["MemorySize"]
            factor = memory if isinstance(memory, int) else f"${{{memory['Ref']}}}"
            assert f"{durations[name]} * {factor}" in expressions, name
            assert (
                resource["Properties"]["LoggingConfig"]["LogGroup"]
                == resources["StoreCost"]["Properties"]["LogGroupName"]
            )
    # MiniStack does not apply metric filters.
    [made] = resources["StoreCost"]["Properties"]["MetricTransformations"]
    assert metrics["store"] == {"Namespace": made["MetricNamespace"], "MetricName": made["MetricName"]}
    field = made["MetricValue"].removeprefix("$.")
    assert sum(json.loads(line).get(field, 0) for line in leat.log() if line.startswith("{")) > 0


@step("a region without Function URLs or directory buckets refuses them with a reason")
def regions() -> None:
    def regions_of(condition: Any) -> set[str]:
        [(function, operands)] = condition.items()
        if function == "Fn::Or":
            return set().union(*map(regions_of, operands))
        return regions_of(template["Conditions"][operands]) if function == "Condition" else {operands[1]}

    template = load()
    # MiniStack has no directory buckets, and ignores the region in conditions. So the stack must not need a new one.
    express = {"Gateway": "http-api", "ExpressZone": "euc2-az1", "ExistingExpressBucket": "fast--euc2-az1--x-s3"}
    for rule, condition, parameters, advice in [
        ("GatewayIsSupported", "LacksFunctionUrls", {}, "Set Gateway to http-api"),
        ("ExpressZoneIsSupported", "LacksDirectoryBuckets", express, "Leave ExpressZone empty"),
    ]:
        # The linter checks the regions of the condition.
        refused = template["Rules"][rule]["Assertions"][0]["Assert"]["Fn::Not"][0]["Fn::Contains"][0]
        assert set(refused) == regions_of({"Condition": condition}), rule
        failure = failure_of(Stack(aws, "refused", "eu-central-2").deploy, template, parameters)
        assert advice in failure, failure
    assert "neither" in failure_of(Stack(aws, "refused", "mx-central-1").deploy, template, {"Gateway": "http-api"})


@step("there, the stack works behind an HTTP API, also with an express store")
def http_api() -> None:
    zurich = Leat("zurich", "eu-central-2")
    # An ordinary bucket stands in for the directory bucket, so it needs other permissions.
    s3 = aws.client("s3", zurich.region)
    s3.create_bucket(Bucket="fast", CreateBucketConfiguration={"LocationConstraint": zurich.region})
    template = load()
    statements = template["Resources"]["StorePolicy"]["Properties"]["PolicyDocument"]["Statement"]
    statements.append({"Effect": "Allow", "Action": "s3:*", "Resource": ["arn:aws:s3:::fast", "arn:aws:s3:::fast/*"]})
    zurich.deploy(template, {"Gateway": "http-api", "ExistingExpressBucket": "fast"})
    assert "HttpApi" in zurich.resources() and "ApiUrl" not in zurich.resources()
    # The versions still show the express stream after its deletion. Only the first start probes the bucket, and would
    # refuse them.
    zurich.call("GET", "/basins")
    s3.put_bucket_versioning(Bucket="fast", VersioningConfiguration={"Status": "Enabled"})
    ran = smoke_stack("zurich", "--region", zurich.region)
    assert ran.returncode == 0 and "10 records are stored" in findings(ran)["append to an express stream"], ran
    assert len(s3.list_object_versions(Bucket="fast", Prefix="leat/express/manifest/").get("Versions", [])) > 10
    assert "Warning: the stream `logs/application` gets 400" in ran.stdout and "with warnings" in ran.stdout, ran
    assert list(unchecked(ran)) == ["the sweeper function", "whether a lifecycle rule deletes data"], ran
    assert "--stack zurich --region eu-central-2 --sweep-and-backup" in unchecked(ran)["the sweeper function"], ran
    zurich.assert_has_no_smoke_basin()


@step("the stack of the last release keeps its address, token, resources and records in an update")
def update() -> None:
    # CloudFormation refuses an update that changes nothing.
    if load(RELEASED) == load():
        return
    old = Leat("released")
    old.deploy(load(RELEASED), EVERYTHING)
    stream, outputs, resources, token = old.append("kept"), old.outputs, old.resources(), old.token()
    old.deploy(load(), EVERYTHING)
    assert outputs.items() <= old.outputs.items() and old.token() == token, old.outputs
    assert resources.items() <= old.resources().items(), resources.items() ^ old.resources().items()
    assert old.call("GET", f"/streams/{stream}/records?seq_num=0")["records"][0]["body"] == "kept"


@step("the parameters of the last release keep their defaults")
def parameters() -> None:
    current = load()["Parameters"]
    for name, released in load(RELEASED)["Parameters"].items():
        # CloudFormation passes each parameter on as a string, whatever its type.
        assert str(current[name]["Default"]) == str(released["Default"]), name


# A resource of the template, one of its permissions, a step that needs it, and what the failure or the log then says.
NEEDED: list[tuple[str, str, Callable[[], None], str]] = [
    ("ApiRole", "secretsmanager:GetSecretValue", smoke, "needs the permission secretsmanager:GetSecretValue"),
    ("StorePolicy", "s3:PutObject", smoke, "need the permission s3:PutObject"),
    ("StorePolicy", "s3:DeleteObject", sweep, "need the permission s3:DeleteObject"),
    ("BackupRole", "s3:PutObject", backup, "cannot write to the backup"),
]


def assert_fails_without(resource: str, action: str, needs_it: Callable[[], None], cause: str) -> None:
    global leat
    template = load()
    for statement in objects_with("Effect", template["Resources"][resource]):
        actions = statement["Action"] if isinstance(statement["Action"], list) else [statement["Action"]]
        if statement["Effect"] == "Allow":
            # A statement must have an action.
            statement["Action"] = ["sts:GetCallerIdentity" if allowed == action else allowed for allowed in actions]
    leat = Leat(f"restricted-{secrets.token_hex(4)}")
    leat.deploy(template, EVERYTHING)
    try:
        needs_it()
    except (Failure, AssertionError) as failure:
        told = str(failure)
    else:
        raise AssertionError(f"{needs_it.__name__} passes although {resource} lacks {action}")
    wait_for(f"`{cause}` in the log, after: {told}", lambda: cause in "".join([told, *leat.log()]))


# Permissions that AWS needs, and that MiniStack does not check.
UNCHECKED = {
    "StorePolicy": {"logs:CreateLogStream", "logs:PutLogEvents"},
    "DeliveryRole": {"sqs:ReceiveMessage", "sqs:DeleteMessage", "sqs:GetQueueAttributes"},
}


@step("steps fail if a permission is removed")
def permissions() -> None:
    for resource, actions in UNCHECKED.items():
        statements = objects_with("Effect", load()["Resources"][resource])
        allowed = json.dumps([statement["Action"] for statement in statements if statement["Effect"] == "Allow"])
        assert all(f'"{action}"' in allowed for action in actions), resource
    for needed in NEEDED:
        assert_fails_without(*needed)


with running:
    aws = running.enter_context(emulator(Path(os.environ["LEAT_BINARY"])))
    leat = Leat("leat")
    for number, (name, body) in enumerate(STEPS, 1):
        with reported(number, name):
            body()
finish()
