"""Deploys template.yaml to MiniStack, which runs each function under its own role.

`localstack/deploy.sh` runs this file, and tests/conformance/python/deployment.py uses its classes.
"""

import argparse
import copy
import http.client
import io
import json
import os
import shlex
import signal
import socket
import string
import subprocess
import sys
import tempfile
import threading
import time
import zipfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError
from samtranslator.yaml_helper import yaml_parse

Template = dict[str, Any]

TEMPLATE = Path(__file__).resolve().parent.parent / "template.yaml"
REGION = "us-east-1"
# Parameters that add everything that the emulator can run.
EVERYTHING = {"Subscriptions": "enabled", "BackupIntervalHours": "24"}
WAIT_SECONDS = 120


class Failure(Exception):
    """The text says what has failed."""


def load(path: Path = TEMPLATE) -> Template:
    template: Template = yaml_parse(path.read_text(encoding="utf-8"))
    return template


def objects_with(key: str, node: Any) -> Iterator[dict[str, Any]]:
    """The objects with this key in a part of a template. `Effect` finds the statements of policies."""
    if isinstance(node, dict) and key in node:
        yield node
    elif isinstance(node, (dict, list)):
        for child in node.values() if isinstance(node, dict) else node:
            yield from objects_with(key, child)


def remove_query_alarms(template: Template, _: dict[str, str]) -> None:
    # The template of an earlier release may have other such alarms than CostAlarm.
    for name, resource in list(template["Resources"].items()):
        if "Metrics" in resource.get("Properties", {}):
            del template["Resources"][name]


def name_secret_by_arn(template: Template, _: dict[str, str]) -> None:
    for statement in objects_with("Effect", template):
        if statement.get("Resource") == {"Ref": "RootToken"}:
            statement["Resource"] = {"Fn::GetAtt": ["RootToken", "Id"]}


def write_out_punctuation(template: Template, _: dict[str, str]) -> None:
    template["Resources"]["RootToken"]["Properties"]["GenerateSecretString"]["ExcludeCharacters"] = string.punctuation


def write_out_concurrency(template: Template, parameters: dict[str, str]) -> None:
    value = parameters.get("DeliveryConcurrency", template["Parameters"]["DeliveryConcurrency"]["Default"])
    trigger = template["Resources"]["Delivery"]["Properties"]["Events"]["Messages"]["Properties"]
    trigger["ScalingConfig"]["MaximumConcurrency"] = int(value)


def name_batch_action(template: Template, _: dict[str, str]) -> None:
    for statement in objects_with("Effect", template["Resources"]["DeliveryRole"]):
        if statement["Action"] == "sqs:SendMessage":
            statement["Action"] = ["sqs:SendMessage", "sqs:SendMessageBatch"]


# The changes that the template needs on the emulator, with their reasons.
EDITS: dict[str, Callable[[Template, dict[str, str]], None]] = {
    "There is no CostAlarm, because MiniStack has no metric math.": remove_query_alarms,
    "Policies get the ARN of RootToken with GetAtt, because Ref yields its name.": name_secret_by_arn,
    "RootToken lists the characters that it excludes, because MiniStack ignores ExcludePunctuation.": (
        write_out_punctuation
    ),
    "MaximumConcurrency is a literal, because MiniStack passes parameters as text.": write_out_concurrency,
    "DeliveryRole also names sqs:SendMessageBatch, which AWS includes in sqs:SendMessage.": name_batch_action,
}
# What else differs in the stack of `main`.
OTHER_DIFFERENCES = [
    "Responses are buffered, because MiniStack fails on a streamed one that is not text, such as Protobuf.",
    "The buckets have no lifecycle rules, because MiniStack drops those of a template.",
    "The output Endpoint is a local proxy for the gateway.",
]


def buffer_responses(template: Template) -> None:
    """This is not among the `EDITS`, so that the tests stream as AWS does."""
    resources = template["Resources"]
    resources["Api"]["Properties"]["Environment"]["Variables"]["LEAT_RESPONSES"] = "buffer"
    resources["ApiUrl"]["Properties"]["InvokeMode"] = "BUFFERED"


def with_endpoint(template: Template, url: str) -> Template:
    """Makes the output Endpoint the address of `Stack.serve`, because the emulator gives it a host name of AWS.

    The original output becomes GatewayEndpoint.
    """
    outputs = template["Outputs"]
    replaced = {"Endpoint": {"Value": f"{url}/"}, "GatewayEndpoint": outputs["Endpoint"]}
    return template | {"Outputs": outputs | replaced}


def wait_for(what: str, is_done: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS
    while not is_done():
        if time.monotonic() > deadline:
            raise Failure(f"waited {WAIT_SECONDS} s for {what}")
        time.sleep(0.1)


def free_port() -> int:
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        return int(free.getsockname()[1])


def wait_until_listening(name: str, process: subprocess.Popen[bytes], port: int) -> None:
    def is_listening() -> bool:
        if process.poll() is not None:
            raise Failure(f"{name} has ended with status {process.returncode}")
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    wait_for(name, is_listening)


class Emulator:
    """A running MiniStack that checks permissions."""

    def __init__(self, port: int, binary: Path) -> None:
        self.port, self.binary = port, binary.resolve()
        self._session = boto3.Session("test", "test", region_name=REGION)

    def client(self, service: str, region: str = REGION) -> Any:
        config = Config(retries={"max_attempts": 0}, read_timeout=WAIT_SECONDS, proxies={})
        return self._session.client(service, region, endpoint_url=f"http://127.0.0.1:{self.port}", config=config)

    def upload(self, region: str) -> str:
        """Uploads a package, and returns its address.

        It only starts the binary, which is too large to pass through MiniStack.
        """
        package, entry = io.BytesIO(), zipfile.ZipInfo("bootstrap")
        entry.external_attr = 0o755 << 16
        with zipfile.ZipFile(package, "w") as archive:
            archive.writestr(entry, f"#!/bin/sh\nexec {shlex.quote(str(self.binary))}\n")
        s3, bucket = self.client("s3", region), f"code-{region}"
        place = {} if region == "us-east-1" else {"CreateBucketConfiguration": {"LocationConstraint": region}}
        with suppress(s3.exceptions.BucketAlreadyOwnedByYou):
            s3.create_bucket(Bucket=bucket, **place)
        s3.put_object(Bucket=bucket, Key="bootstrap.zip", Body=package.getvalue())
        return f"s3://{bucket}/bootstrap.zip"


@contextmanager
def emulator(binary: Path) -> Iterator[Emulator]:
    """Runs MiniStack on a free port. Its functions and all data end with it."""
    port = free_port()
    with tempfile.TemporaryDirectory() as folder:
        # The functions inherit these variables, so none of the user's must be among them.
        variables = {
            "PATH": os.environ["PATH"],
            "HOME": folder,
            "TMPDIR": folder,
            "AUTH": "true",
            "BIND_HOST": "127.0.0.1",
            "MINISTACK_HOST": "127.0.0.1",
            "GATEWAY_PORT": str(port),
            "LAMBDA_EXECUTOR": "local",
            "LOG_LEVEL": "ERROR",
            "AWS_ENDPOINT_URL": f"http://127.0.0.1:{port}",
            "AWS_EC2_METADATA_DISABLED": "true",
        }
        program = Path(sys.executable).with_name("ministack")
        process = subprocess.Popen(
            [program], cwd=folder, env=variables, stdout=subprocess.DEVNULL, start_new_session=True
        )
        try:
            wait_until_listening("MiniStack", process, port)
            yield Emulator(port, binary)
        finally:
            if process.returncode is None:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()


class Stack:
    """A stack of CloudFormation in the emulator."""

    def __init__(self, aws: Emulator, name: str, region: str = REGION) -> None:
        self.aws, self.name, self.region = aws, name, region
        self.outputs: dict[str, str] = {}
        self._cloudformation = aws.client("cloudformation", region)

    def deploy(self, template: Template, parameters: dict[str, str]) -> None:
        """Creates or updates the stack."""
        template = copy.deepcopy(template)
        template["Globals"]["Function"]["CodeUri"] = self.aws.upload(self.region)
        for edit in EDITS.values():
            edit(template, parameters)
        self.create_or_update(template, parameters)

    def create_or_update(self, template: Template, parameters: dict[str, str]) -> None:
        """Deploys a template as it is."""
        try:
            (self._cloudformation.update_stack if self.outputs else self._cloudformation.create_stack)(
                StackName=self.name,
                TemplateBody=json.dumps(template),
                Parameters=[{"ParameterKey": key, "ParameterValue": value} for key, value in parameters.items()],
                Capabilities=["CAPABILITY_IAM", "CAPABILITY_AUTO_EXPAND"],
            )
        except ClientError as error:
            raise Failure(f"the deployment was refused: {error.response['Error']['Message']}") from None
        wait_for("the deployment", lambda: not self._describe()["StackStatus"].endswith("_IN_PROGRESS"))
        found = self._describe()
        if found["StackStatus"] not in ("CREATE_COMPLETE", "UPDATE_COMPLETE"):
            events = self._cloudformation.describe_stack_events(StackName=self.name)["StackEvents"]
            failed = [event for event in events if event["ResourceStatus"].endswith("_FAILED")]
            reasons = "; ".join(
                f"{event['LogicalResourceId']}: {event.get('ResourceStatusReason')}" for event in failed
            )
            raise Failure(f"the deployment has ended as {found['StackStatus']}: {reasons}")
        self.load_outputs()

    def load_outputs(self) -> None:
        self.outputs = {output["OutputKey"]: output["OutputValue"] for output in self._describe()["Outputs"]}

    def _describe(self) -> Any:
        return self._cloudformation.describe_stacks(StackName=self.name)["Stacks"][0]

    def resources(self) -> dict[str, str]:
        """The ids of the resources, by their names in the template."""
        found = self._cloudformation.describe_stack_resources(StackName=self.name)["StackResources"]
        return {resource["LogicalResourceId"]: resource["PhysicalResourceId"] for resource in found}

    def token(self) -> str:
        secret = self.aws.client("secretsmanager", self.region).get_secret_value(SecretId=f"{self.name}-root-token")
        return str(secret["SecretString"])

    def invoke(self, function: str) -> Any:
        """Invokes a function as its schedule does, and returns its answer."""
        answer = self.aws.client("lambda", self.region).invoke(FunctionName=self.resources()[function], Payload=b"{}")
        payload = json.load(answer["Payload"])
        if "FunctionError" in answer:
            raise Failure(f"{function} has failed: {payload}")
        return payload

    def log(self) -> list[str]:
        """The lines that all functions have logged."""
        pages = self.aws.client("logs", self.region).get_paginator("filter_log_events")
        events = pages.paginate(logGroupName=self.outputs["LogGroupName"]).search("events[].message")
        return [line for message in events for line in message.splitlines()]

    def path(self) -> str:
        """The path at which the emulator serves the gateway, whose host name does not resolve."""
        gateway, kind, *_ = urlsplit(self.outputs.get("GatewayEndpoint", self.outputs["Endpoint"])).netloc.split(".")
        return f"/_aws/{kind}/{gateway}" + ("/$default" if kind == "execute-api" else "")

    def request_target(self, requested: str) -> str:
        """The path and query for the emulator. It decodes the path of a Function URL, which AWS leaves unchanged."""
        path, separator, query = requested.partition("?")
        if self.path().startswith("/_aws/lambda-url/"):
            path = path.replace("%", "%25")
        return self.path() + path + separator + query

    @contextmanager
    def serve(self, port: int = 0, host: str = "127.0.0.1") -> Iterator[str]:
        """Passes requests on to the endpoint, because SDKs and the console need an address without a path.

        Yields that.
        """
        stack = self

        class Forwarder(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"
            disable_nagle_algorithm = True

            def forward(self) -> None:
                if "transfer-encoding" in self.headers:
                    return self.send_error(411, "The emulator needs requests with a Content-Length")
                body = self.rfile.read(int(self.headers.get("content-length", 0)))
                # MiniStack fails on a streamed response that is not UTF-8, such as a compressed one.
                del self.headers["accept-encoding"]
                connection = http.client.HTTPConnection("127.0.0.1", stack.aws.port)
                connection.request(self.command, stack.request_target(self.path), body, dict(self.headers))
                response = connection.getresponse()
                body = response.read()
                connection.close()
                self.send_response_only(response.status)
                for name, value in response.getheaders():
                    if name.lower() not in ("connection", "content-length", "transfer-encoding"):
                        self.send_header(name, value)
                self.send_header("content-length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            do_GET = do_HEAD = do_POST = do_PUT = do_PATCH = do_DELETE = do_OPTIONS = forward

        try:
            server = ThreadingHTTPServer((host, port), Forwarder)
        except (OSError, OverflowError) as error:
            raise Failure(f"cannot listen on {host}:{port}: {error}. Choose another address with --listen") from None
        with server:
            threading.Thread(target=server.serve_forever, daemon=True).start()
            try:
                yield f"http://{host}:{server.server_port}"
            finally:
                server.shutdown()


def parameter(text: str) -> tuple[str, str]:
    name, equals, value = text.partition("=")
    known = load()["Parameters"]
    if not equals or name not in known:
        raise argparse.ArgumentTypeError(f"`{text}` must be NAME=VALUE, with one of these names: {', '.join(known)}")
    return name, value


def address(text: str) -> tuple[str, int]:
    host, _, port = text.partition(":")
    if not host or not port.isdecimal():
        raise argparse.ArgumentTypeError(f"`{text}` must be an IPv4 address with a port, such as 127.0.0.1:4438")
    return host, int(port)


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="just deploy-local",
        description="Deploys template.yaml to the emulator MiniStack, with subscriptions and backups.",
    )
    parser.add_argument("--binary", type=Path, required=True, help=argparse.SUPPRESS)
    place = parser.add_mutually_exclusive_group()
    place.add_argument("--listen", type=address, metavar="HOST:PORT", help="address of the API, as for `leat serve`")
    place.add_argument("--port", type=int, default=4437, help="port of the API; 0 takes a free one (default: 4437)")
    parser.add_argument("parameters", nargs="*", type=parameter, metavar="NAME=VALUE", help="parameter of the template")
    arguments = parser.parse_args()
    host, port = arguments.listen or ("127.0.0.1", arguments.port)
    template = load()
    buffer_responses(template)
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    try:
        with emulator(arguments.binary) as aws:
            stack = Stack(aws, "leat")
            with stack.serve(port, host) as url:
                stack.deploy(with_endpoint(template, url), EVERYTHING | dict(arguments.parameters))
                print("The stack differs from template.yaml:", *EDITS, *OTHER_DIFFERENCES, sep="\n- ", file=sys.stderr)
                print(
                    f"The APIs of AWS are at http://127.0.0.1:{aws.port}. Ctrl-C deletes the stack and its data.\n",
                    file=sys.stderr,
                )
                print(f"export LEAT_URL={url} LEAT_ROOT_TOKEN={stack.token()}", flush=True)
                signal.pause()
    except Failure as failure:
        sys.exit(f"error: {failure}")
    except KeyboardInterrupt:
        pass


if __name__ == "__main__":
    main()
