"""Deploys the result of `sam build` and the package to MiniStack, and runs `cargo lambda watch`.

Usage: sam.py TARGET_FOLDER

localstack/check-sam.sh runs the builds first. The templates get the `EDITS` that the emulator needs, but keep CodeUri.
"""

import os
import re
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

from calls import failure_of, send
from sam_project import ROOT, Project, adapt_to_emulator, write_script
from stack import REGION, Stack, emulator, free_port, load, objects_with, wait_for, wait_until_listening
from steps import STEPS, finish, reported, step

TARGET = Path(sys.argv[1])
BINARY = ROOT / ".aws-sam/build/Api/bootstrap"
# That of the runtime provided.al2023.
GLIBC_MAX = (2, 34)


def project(name: str) -> Project:
    created = Project("leat", scratch / name, aws)
    created.profile.write_text(f"[default]\nregion = {REGION}\n")
    return created


def assert_passes_smoke_test(stack: Stack) -> None:
    stack.load_outputs()
    with stack.serve() as url:
        command = [sys.executable, ROOT / "infra/smoke", url, "--samples", "3"]
        subprocess.run(command, env={"LEAT_ROOT_TOKEN": stack.token()}, check=True)


def code_hash(stack: Stack) -> str:
    functions = aws.client("lambda", stack.region)
    return functions.get_function_configuration(FunctionName=stack.resources()["Api"])["CodeSha256"]


@contextmanager
def watching(**settings: str) -> Iterator[tuple[str, Path]]:
    """Runs `cargo lambda watch` on a free port, and yields its address and the file with its output."""
    port = free_port()
    log = scratch / "watch.log"
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("LEAT_")}
    variables = inherited | {"LEAT_STORE": f"file://{scratch}/data"} | settings
    command = ["cargo", "lambda", "watch", "--invoke-address=127.0.0.1", f"--invoke-port={port}", "--concurrency=8"]
    with log.open("w") as output:
        watch = subprocess.Popen(command, cwd=ROOT, env=variables, stdout=output, stderr=output)
    try:
        wait_until_listening("Cargo Lambda", watch, port)
        yield f"http://127.0.0.1:{port}", log
    finally:
        watch.send_signal(signal.SIGTERM)
        watch.wait(timeout=120)


@step("without a build, SAM does not upload the checkout")
def without_build() -> None:
    for name in ("template.yaml", "samconfig.toml"):
        shutil.copy(ROOT / name, checkout.folder)
    for command in ("sam deploy", "sam package --resolve-s3"):
        assert ".aws-sam/build/template.yaml" in failure_of(checkout.run, command)
    s3 = aws.client("s3")
    for bucket in s3.list_buckets()["Buckets"]:
        assert "Contents" not in s3.list_objects_v2(Bucket=bucket["Name"])


@step("`sam deploy` deploys the result of `sam build`, which is only the binary")
def after_build() -> None:
    shutil.copytree(ROOT / ".aws-sam", checkout.folder / ".aws-sam")
    built = checkout.folder / ".aws-sam/build"
    for function in objects_with("CodeUri", load(built / "template.yaml")["Resources"]):
        assert [file.name for file in (built / function["CodeUri"]).iterdir()] == ["bootstrap"]
    adapt_to_emulator(built / "template.yaml")
    checkout.run("sam deploy --save-params")
    # The next build would delete settings that SAM had saved beside the built template.
    assert REGION in (checkout.folder / "samconfig.toml").read_text()
    assert_passes_smoke_test(Stack(aws, "leat"))


@step("the package deploys without Rust, also after `sam build`")
def packaged() -> None:
    write_script(package.folder.with_name("cargo"), "exit 1")
    package.assemble_package(package.folder)
    template = package.folder / "template.yaml"
    assert {function["CodeUri"] for function in objects_with("CodeUri", load(template))} == {"bootstrap.zip"}
    assert "BuildMethod" not in template.read_text()
    adapt_to_emulator(template)
    package.run(f"sam build && sam deploy --stack-name {chosen.name} --region {chosen.region} --save-params")
    # With the samconfig.toml of an earlier package, SAM takes the built template.
    package.run("sam package --resolve-s3 --template-file .aws-sam/build/template.yaml")
    assert_passes_smoke_test(chosen)


@step("an upgrade of the package brings new code to the saved stack and region")
def upgrade() -> None:
    before = code_hash(chosen)
    package.assemble_package(package.folder, version="2")
    assert not (package.folder / ".aws-sam").exists()
    adapt_to_emulator(package.folder / "template.yaml")
    package.run("sam deploy")
    assert code_hash(chosen) != before


@step("`cargo lambda watch` serves the root path, and only with a token")
def watch() -> None:
    with watching() as (url, log), closing(HTTPConnection(url.removeprefix("http://"))) as connection:
        # The first request starts the function, which exits without a response.
        connection.request("GET", "/v1/basins")
        wait_for("the advice", lambda: "set LEAT_ROOT_TOKEN" in log.read_text())
    token = secrets.token_hex(24)
    with watching(LEAT_ROOT_TOKEN=token) as (url, _):
        assert ": 401" in failure_of(send, "GET", f"{url}/v1/basins", None, {})
        headers = {"authorization": f"Bearer {token}", "s2-basin": "demo-basin"}
        send("POST", f"{url}/v1/basins", {"basin": "demo-basin"}, headers)
        stream = f"{url}/v1/streams/greetings"
        send("PUT", stream, {"retention_policy": {"age": 86400}}, headers)
        send("POST", f"{stream}/records", {"records": [{"body": "hello"}]}, headers)
        assert send("GET", f"{stream}/records?seq_num=0", None, headers)["records"][0]["body"] == "hello"
        # A follower does not block appends.
        with closing(HTTPConnection(url.removeprefix("http://"), timeout=120)) as follower:
            path = "/v1/streams/greetings/records?seq_num=0&count=2&wait=60"
            follower.request("GET", path, headers=headers | {"accept": "text/event-stream"})
            events = follower.getresponse()
            send("POST", f"{stream}/records", {"records": [{"body": "followed"}]}, headers)
            assert b"followed" in events.read()


@step("the binary needs neither a newer glibc than Lambda has, nor AVX-512")
def portable() -> None:
    symbols = subprocess.check_output(["objdump", "--dynamic-syms", BINARY], text=True)
    versions = [(int(major), int(minor)) for major, minor in re.findall(r"GLIBC_(\d+)\.(\d+)", symbols)]
    assert max(versions) <= GLIBC_MAX, max(versions)
    outputs = TARGET.glob("x86_64-unknown-linux-gnu/release/build/aegis/*/run/stdout")
    output = max(outputs, key=lambda path: path.stat().st_mtime)
    # The check below proves nothing on a machine without AVX-512.
    assert "-mtune=haswell" in output.read_text()
    # AEGIS checks the processor before it calls the code in its files for AVX-512.
    objects = [path for path in output.parents[1].glob("out/*.o") if "avx512" not in path.name]
    code = subprocess.check_output(["objdump", "--disassemble", "--wide", *objects], text=True)
    # The vector instructions of AVX-512 begin with the byte 0x62.
    assert not re.findall(r":\t62 .*", code)


with emulator(BINARY) as aws, tempfile.TemporaryDirectory() as temporary:
    scratch = Path(temporary)
    checkout = project("checkout")
    package = project("package")
    chosen = Stack(aws, "orders-prod", "eu-west-1")
    for number, (name, body) in enumerate(STEPS, 1):
        with reported(number, name):
            body()
finish()
