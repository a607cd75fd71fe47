"""Copies a shop out of the checkout, runs it, deploys it to MiniStack, and buys a ticket in a browser.

Usage: shop.py shop|shop-python

`integrations/test` and tests/conformance/deployment.rs prepare the tools. LEAT_TEST_REPEATS=1 adds the later life of
the stack, for which each step needs a further deployment.
"""

import json
import os
import shlex
import subprocess
import sys
import tempfile
import urllib.error
import urllib.request
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from calls import failure_of, opener, send
from shop_copy import Copy, translate
from shop_development import check_corrected_reaction, front_page, vendor_without_aws
from stack import REGION, Stack, Template, emulator, load, objects_with, wait_for
from steps import STEPS, finish, reported, step

Step = Callable[[], None]


def slow_step(name: str) -> Callable[[Step], Step]:
    return step(name) if os.environ.get("LEAT_TEST_REPEATS") else lambda body: body


class NestedLeat(Stack):
    def path(self) -> str:
        """The shop calls Leat while it is being deployed, so the first request finds the nested stack."""
        if not self.outputs:
            stacks = self._cloudformation.describe_stacks()["Stacks"]
            [self.name] = [it["StackName"] for it in stacks if it["StackName"].startswith(f"{shop.name}-Leat-")]
            self.load_outputs()
            self.outputs["Endpoint"] = self.outputs["FunctionUrl"]
        return super().path()


def deploy(*parameters: str) -> None:
    flags = ["--parameter-overrides", *parameters] if parameters else []
    copy.run(f"{copy.kind.deploy} --stack-name {shop.name} {shlex.join(flags)}")
    shop.load_outputs()


def secret(name: str) -> str:
    return aws.client("secretsmanager").get_secret_value(SecretId=shop.resources()[name])["SecretString"]


def call_leat(method: str, path: str, body: object = None, token: str | None = None) -> Any:
    headers = {"authorization": f"Bearer {token or leat.token()}", "s2-basin": copy.kind.basin}
    return send(method, f"{leat_url}/v1/{path}", body, headers)


def subscription(name: str) -> str:
    return f"basins/{copy.kind.basin}/subscriptions/{name}"


def token_ids() -> list[str]:
    return [token["id"] for token in call_leat("GET", "access-tokens")["access_tokens"]]


def use_in_browser(url: str, password: str, reading: str) -> None:
    command = ["node", "shop.mjs", url, password, reading]
    subprocess.run(command, cwd=os.environ["LEAT_BROWSER_TESTS"], stdout=sys.stderr, check=True)


@step("the copy installs, and passes its tests")
def install() -> None:
    readme = (copy.folder / "README.md").read_text()
    for command in [*copy.kind.prepare, copy.kind.test, copy.kind.start, copy.kind.watch, copy.kind.deploy]:
        assert command in readme, f"the README lacks `{command}`"
    vendor_without_aws(copy)
    for command in [*copy.kind.prepare, copy.kind.test]:
        copy.run(command)


@step("one command runs it on this machine, and another restarts it with its data after a change")
def run_locally() -> None:
    with copy.started(copy.kind.start) as url:
        use_in_browser(url, "staff", "waits")
    check_corrected_reaction(copy)


def transformed(template: Template) -> dict[str, Any]:
    """The resources that CloudFormation gets from SAM."""
    for function in objects_with("CodeUri", template):
        function["CodeUri"] = "s3://code/functions.zip"
    if "Leat" in template["Resources"]:
        template["Resources"]["Leat"]["Properties"]["Location"] = "https://code.s3.amazonaws.com/template.yaml"
    return translate(template)["Resources"]


@step("no function needs more than 512 MB, and the reactions can use only their own queue, token and log")
def template_for_new_accounts() -> None:
    resources = transformed(load(copy.folder / "template.yaml"))
    defaults = {name: parameter["Default"] for name, parameter in load()["Parameters"].items()}
    parameters = defaults | resources["Leat"]["Properties"]["Parameters"]
    functions = list(objects_with("MemorySize", [resources, transformed(load())]))
    sizes = [function["MemorySize"] for function in functions]
    assert [size if isinstance(size, int) else parameters[size["Ref"]] for size in sizes] == [512] * 7, sizes

    assert resources["Reactions"]["Properties"]["Role"] == {"Fn::GetAtt": ["ReactionsRole", "Arn"]}
    role = resources["ReactionsRole"]["Properties"]
    assert "ManagedPolicyArns" not in role, role
    allowed = [(it["Resource"]["Fn::GetAtt"][0], it["Action"]) for it in objects_with("Effect", role["Policies"])]
    # MiniStack checks only the first of these.
    assert allowed == [
        ("Token", "secretsmanager:GetSecretValue"),
        ("Queue", ["sqs:ReceiveMessage", "sqs:DeleteMessage", "sqs:GetQueueAttributes"]),
        ("Logs", ["logs:CreateLogStream", "logs:PutLogEvents"]),
    ], allowed


@step("one command deploys it in the region of the profile, and a browser buys a ticket there")
def first_deployment() -> None:
    assert f"{copy.kind.deploy} --region" not in (copy.folder / "README.md").read_text()
    copy.adapt_to_emulator(leat_url)
    assert "Unable to resolve a region" in failure_of(copy.run, "sam deploy")
    copy.profile.write_text(f"[default]\nregion = {REGION}\n")
    deploy()
    use_in_browser(shop_url, secret("StaffPassword"), "polls")
    wait_for("the mail in the log", lambda: any("Your ticket for" in line for line in shop.log()))


@step("the basin is protected, and only Setup can get the root token")
def rights() -> None:
    assert "403" in failure_of(call_leat, "DELETE", "streams/shop")
    token = json.loads(secret("Token"))["token"]
    assert "403" in failure_of(call_leat, "DELETE", subscription("mails"), None, token)
    template = load(copy.folder / "template.yaml")
    parts = template["Resources"] | template["Globals"]
    assert [name for name, part in parts.items() if "RootToken" in json.dumps(part)] == ["Setup"]
    visible = str([aws.client("lambda").list_functions(), shop.outputs, shop.log()])
    for hidden in [leat.token(), token, *map(secret, ["HashKey", "CookieKey", "StaffPassword"]), "ann@example.com"]:
        assert hidden not in visible


@step("a second deployment keeps the secrets, and its shorter deadline cancels the unpaid order")
def second_deployment() -> None:
    names = ["Token", "HashKey", "CookieKey", "StaffPassword"]
    before = [secret(name) for name in names]
    assert "Sold out" in front_page(shop_url)
    deploy("SecondsToPay=1")
    pages = aws.client("lambda").get_function_configuration(FunctionName=shop.resources()["Web"])
    assert pages["Environment"]["Variables"]["SECONDS_TO_PAY"] == "1"
    assert [secret(name) for name in names] == before
    wait_for("the cancellation", lambda: call_leat("GET", "streams/shop/events?type=cancelled")["events"])
    assert "1 free" in front_page(shop_url)


@step("a message that keeps failing becomes a dead letter")
def dead_letter() -> None:
    sqs = aws.client("sqs")
    queues = shop.resources()
    assert "Messages" not in sqs.receive_message(QueueUrl=queues["DeadLetters"])
    # Otherwise, this takes an hour.
    attributes = sqs.get_queue_attributes(QueueUrl=queues["Queue"], AttributeNames=["All"])["Attributes"]
    policy = json.loads(attributes["RedrivePolicy"]) | {"maxReceiveCount": 1}
    sqs.set_queue_attributes(
        QueueUrl=queues["Queue"], Attributes={"VisibilityTimeout": "1", "RedrivePolicy": json.dumps(policy)}
    )
    sqs.send_message(QueueUrl=queues["Queue"], MessageBody="no event")
    wait_for("the dead letter", lambda: sqs.receive_message(QueueUrl=queues["DeadLetters"]).get("Messages"))
    [alarm] = aws.client("cloudwatch").describe_alarms(AlarmNames=[queues["DeadLettersAlarm"]])["MetricAlarms"]
    assert queues["DeadLetters"].endswith("/" + alarm["Dimensions"][0]["Value"]), alarm
    assert alarm["AlarmActions"] == [leat.resources()["AlarmTopic"]], alarm


@slow_step("`sam build` and `sam deploy` without a change subscribe, and replace a revoked token")
def unchanged_deployment() -> None:
    [revoked] = token_ids()
    call_leat("DELETE", f"access-tokens/{revoked}")
    call_leat("DELETE", subscription("mails"))
    copy.check_sam_build()
    copy.run(f"sam deploy --stack-name {shop.name}")
    assert token_ids() == [json.loads(secret("Token"))["id"]] != [revoked]
    assert call_leat("GET", subscription("mails"))["queue"]
    assert "1 free" in front_page(shop_url)


@slow_step("a deployment that cannot subscribe says why, and is rolled back")
def rollback() -> None:
    copy.edit_template("Queue: !GetAtt Queue.QueueName", "Queue: forbidden")
    failure_of(deploy)
    copy.edit_template("Queue: forbidden", "Queue: !GetAtt Queue.QueueName")
    events = aws.client("cloudformation").describe_stack_events(StackName=shop.name)["StackEvents"]
    assert "SubscriptionQueues" in str([event.get("ResourceStatusReason") for event in events]), events
    assert events[0]["ResourceStatus"] == "UPDATE_ROLLBACK_COMPLETE", events[0]
    assert "1 free" in front_page(shop_url)


def copy_bucket() -> str:
    """MiniStack ignores DeletionPolicy in a nested stack, so a copy stands in for the bucket that AWS retains."""
    assert load()["Resources"]["Bucket"]["DeletionPolicy"] == "Retain"
    s3 = aws.client("s3")
    source = shop.outputs["BucketName"]
    s3.create_bucket(Bucket="retained")
    for key in s3.get_paginator("list_objects_v2").paginate(Bucket=source).search("Contents[].Key"):
        s3.copy_object(Bucket="retained", Key=key, CopySource={"Bucket": source, "Key": key})
    return "retained"


@slow_step("a new stack takes over the data and the hash key of a deleted one")
def take_over() -> None:
    bucket = f"ExistingBucket={copy_bucket()}"
    key = f"ExistingHashKey={shop.outputs['HashKeySecret']}"
    # `sam delete` cannot parse the address that the nested template has in the emulator.
    cloudformation = aws.client("cloudformation")
    cloudformation.delete_stack(StackName=shop.name)
    cloudformation.get_waiter("stack_delete_complete").wait(StackName=shop.name, WaiterConfig={"Delay": 1})
    shop.outputs = {}
    shop.name = "refused"
    assert "needs ExistingHashKey" in failure_of(deploy, bucket)
    shop.name = "successor"
    leat.outputs = {}
    deploy(bucket, key, "BackupIntervalHours=24", "ExistingBackupBucket=retained")
    assert shop.outputs["BackupBucketName"] == "retained"
    assert "1 free" in front_page(shop_url)
    assert token_ids() == [json.loads(secret("Token"))["id"]]
    assert "/successor-" in call_leat("GET", subscription("mails"))["queue"]
    request = urllib.request.Request(
        f"{shop_url}/register", b"email=bob@example.com", {"sec-fetch-site": "same-origin"}
    )
    try:
        opener.open(request, timeout=120)
    except urllib.error.HTTPError as refusal:
        assert refusal.code == 409, refusal
    else:
        raise AssertionError("an address was registered twice")


with ExitStack() as running:
    aws = running.enter_context(emulator(Path(os.environ["LEAT_BINARY"])))
    copy = Copy(sys.argv[1], Path(running.enter_context(tempfile.TemporaryDirectory())), aws)
    shop = Stack(aws, "shop")
    leat = NestedLeat(aws, "")
    shop_url = running.enter_context(shop.serve())
    leat_url = running.enter_context(leat.serve())
    for number, (name, body) in enumerate(STEPS, 1):
        with reported(number, name):
            try:
                body()
            except Exception:
                if shop.outputs:
                    print(*shop.log()[-40:], sep="\n", file=sys.stderr)
                raise
finish()
