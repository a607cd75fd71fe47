"""Uses the stack of `localstack/deploy.sh`, which buffers its responses, unlike those of the other tests.

Usage: local_stack.py LEAT_BINARY
"""

import subprocess
import sys
from urllib.request import Request

from calls import opener, send
from stack import TEMPLATE, free_port
from steps import STEPS, finish, reported, step

ROOT = TEMPLATE.parent
NOT_TEXT = b"\xff\xfe"


@step("a stream with a slash in its name takes and returns Protobuf")
def names_and_bytes() -> None:
    headers = {"authorization": f"Bearer {token}", "s2-basin": "demo-basin"}
    send("POST", f"{url}/v1/basins", {"basin": "demo-basin"}, headers)
    send("POST", f"{url}/v1/streams", {"stream": "logs/application"}, headers)
    records = f"{url}/v1/streams/logs%2Fapplication/records"
    headers |= {"content-type": "application/protobuf", "accept": "application/protobuf"}
    one_record = b"\x0a\x04\x1a\x02" + NOT_TEXT
    opener.open(Request(records, one_record, headers), timeout=120).close()
    with opener.open(Request(f"{records}?seq_num=0", None, headers), timeout=120) as response:
        assert response.read().count(NOT_TEXT) == 1


@step("the smoke test passes without a warning")
def smoke() -> None:
    command = [sys.executable, ROOT / "infra/smoke", url, "--samples", "1"]
    report = subprocess.check_output(command, env={"LEAT_ROOT_TOKEN": token}, text=True)
    assert "All checks passed. " in report, report


address = f"127.0.0.1:{free_port()}"
url = f"http://{address}"
deploy = [sys.executable, ROOT / "localstack/stack.py", "--binary", sys.argv[1], "--listen", address]
with subprocess.Popen(deploy, stdout=subprocess.PIPE, text=True) as stack:
    try:
        token = stack.stdout.readline().strip().removeprefix(f"export LEAT_URL={url} LEAT_ROOT_TOKEN=")
        for number, (name, body) in enumerate(STEPS, 1):
            with reported(number, name):
                body()
    finally:
        stack.terminate()
finish()
