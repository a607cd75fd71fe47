"""Runs a copy of examples/shop-rust, deploys it to MiniStack, and buys a ticket.

Usage: shop_rust.py EXECUTABLE

tests/conformance/rust_shop.rs builds that executable, which takes the place of the build for Lambda.
"""

import json
import os
import re
import shlex
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from calls import failure_of, send
from sam_project import write_script
from shop_copy import KINDS, Copy
from stack import REGION, Stack, emulator, load, objects_with, wait_for
from steps import STEPS, finish, reported, step

EXECUTABLE = Path(sys.argv[1]).resolve()
# Only the command for the deployment is used, which both shops share.
KINDS["shop-rust"] = replace(KINDS["shop-python"], basin="ticket-shop")


@contextmanager
def started() -> Iterator[str]:
    """Runs the shop on this machine, and yields its address."""
    with subprocess.Popen(
        [EXECUTABLE], cwd=copy.folder, env={"PORT": "0"}, stdout=subprocess.PIPE, text=True
    ) as server:
        try:
            yield next(line.split()[-1] for line in server.stdout if "The shop is open at" in line)
        finally:
            server.send_signal(signal.SIGINT)
            try:
                log, _ = server.communicate(timeout=60)
            finally:
                server.kill()
    assert server.returncode == 0, log


def deploy() -> None:
    copy.run(copy.kind.deploy)
    shop.load_outputs()


def call(method: str, path: str, body: object = None) -> Any:
    request = AWSRequest(method, shop_url + path, data=None if body is None else json.dumps(body))
    SigV4Auth(Credentials("test", "test"), "lambda", REGION).add_auth(request)
    return send(method, request.url, body, dict(request.headers))


@step("the requests in the README buy a ticket on this machine, and the shop keeps its data")
def run_locally() -> None:
    requests = re.findall(r"^curl .*", (copy.folder / "README.md").read_text(), re.MULTILINE)
    with started() as url:
        for request in requests:
            copy.run(f"{request.replace('$SHOP', url)} --fail-with-body")
        wait_for("the mail", lambda: send("GET", f"{url}/orders/o1", None, {})["status"] == "mailed")
    with started() as url:
        assert send("GET", f"{url}/shows/hamlet", None, {})["free"] == 99


@step("Ctrl-C ends the shop without an error as soon as it is open")
def stop_at_once() -> None:
    for _ in range(30):
        with started():
            pass


@step("one command deploys it, and a paid ticket is mailed without a sweep")
def first_deployment() -> None:
    is_build = '[ "$1 $2" = "lambda build" ] && [ -n "$SHOP_CODE_VERSION" ]'
    write_script(scratch / "cargo", f"{is_build} && mkdir -p dist/shop && cp ../shop dist/shop/bootstrap")
    write_script(scratch / "shop", f"exec {shlex.quote(str(EXECUTABLE))}")
    # The shop must work without the API of Leat, so it gets no address for that.
    copy.adapt_to_emulator(leat_url="")
    copy.profile.write_text(f"[default]\nregion = {REGION}\n")
    deploy()
    call("PUT", "/shows/hamlet", {"seats": 2, "cents": 2_500})
    call("PUT", "/customers/ann", {"email": "ann@example.com"})
    call("PUT", "/orders/o1", {"show": "hamlet", "customer": "ann"})
    call("PUT", "/orders/o1/payment")
    wait_for("the mail in the log", lambda: any("Your ticket for hamlet" in line for line in shop.log()))
    wait_for("the receipt", lambda: call("GET", "/orders/o1")["status"] == "mailed")


@step("a second deployment keeps the hash key, and its shorter deadline cancels the unpaid order")
def second_deployment() -> None:
    call("PUT", "/orders/o2", {"show": "hamlet", "customer": "ann"})
    assert call("GET", "/shows/hamlet")["free"] == 0
    copy.check_sam_build()
    copy.run("sam deploy --parameter-overrides SecondsToPay=1")
    wait_for("the cancellation", lambda: call("GET", "/orders/o2")["status"] == "cancelled")
    assert call("GET", "/shows/hamlet")["free"] == 1
    assert "registered already" in failure_of(call, "PUT", "/customers/bob", {"email": "ann@example.com"})


@step("the API needs a signature, and the functions can erase, but have no further rights and show no secret")
def rights() -> None:
    assert ": 403" in failure_of(send, "GET", f"{shop_url}/shows/hamlet", None, {})
    call("DELETE", "/customers/ann")
    call("PUT", "/customers/bob", {"email": "ann@example.com"})

    resources = load(copy.folder / "template.yaml")["Resources"]
    own_actions = {
        "Api": ["secretsmanager:GetSecretValue"],
        "Reactions": [["sqs:ReceiveMessage", "sqs:DeleteMessage", "sqs:GetQueueAttributes"]],
        "Setup": [],
    }
    for function, actions in own_actions.items():
        role = resources[resources[function]["Properties"]["Role"]["Fn::GetAtt"][0]]["Properties"]
        assert role["ManagedPolicyArns"] == [{"Ref": "StorePolicy"}], role
        assert [statement["Action"] for statement in objects_with("Resource", role)] == actions, role
    assert "RootToken" not in json.dumps(resources)

    hash_key = aws.client("secretsmanager").get_secret_value(SecretId=shop.outputs["HashKeySecret"])["SecretString"]
    visible = str([aws.client("lambda").list_functions(), shop.outputs, shop.log()])
    for hidden in [hash_key, "ann@example.com"]:
        assert hidden not in visible
    # A missing right for background work fails no request.
    assert not [line for line in shop.log() if re.search(r"\b(WARN|ERROR)\b", line)]


@step("alarms watch the function that takes the orders")
def alarms() -> None:
    api = [{"Name": "FunctionName", "Value": shop.resources()["Api"]}]
    [topic] = aws.client("sns").list_topics()["Topics"]
    found = aws.client("cloudwatch").describe_alarms()["MetricAlarms"]
    actions = {alarm["MetricName"]: alarm["AlarmActions"] for alarm in found if alarm.get("Dimensions") == api}
    assert actions == {metric: [topic["TopicArn"]] for metric in ("Url5xxCount", "Errors", "Throttles")}, found


@step("a deployment that cannot subscribe says why, and is rolled back")
def rollback() -> None:
    copy.edit_template("Queue: !GetAtt Queue.QueueName", "Queue: forbidden")
    failure_of(deploy)
    events = aws.client("cloudformation").describe_stack_events(StackName=shop.name)["StackEvents"]
    assert "allow_receivers" in str([event.get("ResourceStatusReason") for event in events]), events
    assert events[0]["ResourceStatus"] == "UPDATE_ROLLBACK_COMPLETE", events[0]
    assert call("GET", "/shows/hamlet")["free"] == 1


with ExitStack() as running:
    aws = running.enter_context(emulator(Path(os.environ["LEAT_BINARY"])))
    scratch = Path(running.enter_context(tempfile.TemporaryDirectory()))
    copy = Copy("shop-rust", scratch, aws)
    shop = Stack(aws, "shop-rust")
    shop_url = running.enter_context(shop.serve())
    for number, (name, body) in enumerate(STEPS, 1):
        with reported(number, name):
            try:
                body()
            except Exception:
                if shop.outputs:
                    print(*shop.log()[-40:], sep="\n", file=sys.stderr)
                raise
finish()
