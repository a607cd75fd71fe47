"""Runs the shop on a Web Function beside the main stack, with the variables and the role of infra/web-function.yaml.

MiniStack has no Web Functions. It creates the role and computes the variables, and web/platform.mjs runs the program.
The working folder is a copy of the shop with its packages.
"""

import json
import os
import subprocess
from pathlib import Path
from urllib.parse import urlsplit

from stack import TEMPLATE, Stack, Template, emulator, load, wait_for
from steps import STEPS, finish, reported, step

QUEUE = "arn:aws:sqs:us-east-1:000000000000:mails"
SHARED_OUTPUTS = ("BucketName", "RootTokenArn", "AlarmTopicArn", "DeliveryQueueArn")

variables: dict[str, str] = {}
paid_orders: list[str] = []


def without_function(template: Template) -> Template:
    """Replaces the Web Function and its alarms with outputs for its variables and its role."""
    resources = template["Resources"]
    values = resources["Api"]["Properties"]["EnvironmentVariables"] | {"Role": {"Fn::GetAtt": ["ApiRole", "Arn"]}}
    template["Outputs"] = {name: {"Value": value} for name, value in values.items()}
    template["Resources"] = {name: resources[name] for name in ("ApiRole", "Logs", "LocalLogs")}
    del template["Transform"]
    return template


@step("the stack of the Web Function is deployed with the outputs of the main stack")
def deploy() -> None:
    main.deploy(load(), {"Subscriptions": "enabled", "SubscriptionQueues": QUEUE})
    parameters = {name: main.outputs[name] for name in SHARED_OUTPUTS}
    parameters |= {"ExpressBucketName": "", "SubscriptionQueues": QUEUE, "Timeout": "10"}
    web.create_or_update(without_function(load(TEMPLATE.parent / "infra/web-function.yaml")), parameters)
    # MiniStack prints AWS::NoValue as an object of Python.
    given = {name: value for name, value in web.outputs.items() if not value.startswith("<object")}
    variables.update({name: value for name, value in given.items() if name.startswith("LEAT_")})


@step("the Web Function has the store, the token and the queues of the classic function")
def same_variables() -> None:
    function = aws.client("lambda").get_function_configuration(FunctionName=main.outputs["FunctionName"])
    classic = function["Environment"]["Variables"]
    # The emulator has queues at its own address, and names a secret where AWS gives its ARN.
    assert urlsplit(variables["LEAT_DELIVERY_QUEUE"]).path == urlsplit(classic["LEAT_DELIVERY_QUEUE"]).path
    variables["LEAT_DELIVERY_QUEUE"] = classic["LEAT_DELIVERY_QUEUE"]
    assert classic["LEAT_ROOT_TOKEN_SECRET"] in variables["LEAT_ROOT_TOKEN_SECRET"]
    differing = {name for name, _ in variables.items() ^ classic.items()} - {"LEAT_ROOT_TOKEN_SECRET"}
    assert differing == {"LEAT_RESPONSES", "LEAT_WEB_FUNCTION_NAME", "LEAT_WEB_TIMEOUT_SECS"}, (variables, classic)


@step("the shop sells each seat once, despite kills and the errors of the platform")
def sell() -> None:
    aws.client("sqs").create_queue(QueueName="mails")
    credentials = aws.client("sts").assume_role(RoleArn=web.outputs["Role"], RoleSessionName="web")["Credentials"]
    platform = {
        "AWS_ENDPOINT_URL": f"http://127.0.0.1:{aws.port}",
        "AWS_ACCESS_KEY_ID": credentials["AccessKeyId"],
        "AWS_SECRET_ACCESS_KEY": credentials["SecretAccessKey"],
        "AWS_SESSION_TOKEN": credentials["SessionToken"],
    }
    arguments = [json.dumps(variables | platform), main.token(), QUEUE]
    command = ["node", "--import", "tsx", "../../tests/conformance/web/sale.mjs", *arguments]
    paid_orders.extend(json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout))


@step("the delivery function of the main stack sends each payment to the queue, without a sweep")
def deliver() -> None:
    sqs, delivered = aws.client("sqs"), set()
    queue = sqs.get_queue_url(QueueName="mails")["QueueUrl"]

    def has_all() -> bool:
        for message in sqs.receive_message(QueueUrl=queue, MaxNumberOfMessages=10).get("Messages", []):
            delivered.update(event["data"]["order"] for event in json.loads(message["Body"])["events"])
        return delivered >= set(paid_orders)

    wait_for("a message for each payment", has_all)
    assert delivered == set(paid_orders)
    assert not any('"sweep finished"' in line for line in main.log())


with emulator(Path(os.environ["LEAT_BINARY"])) as aws:
    main, web = Stack(aws, "leat"), Stack(aws, "leat-web")
    for number, (name, body) in enumerate(STEPS, 1):
        with reported(number, name):
            body()
finish()
