"""Runs the follower in docs/streams/durable-streams.md against `LEAT_URL`, on a stream that is closed meanwhile."""

import os
import subprocess
import sys
import threading
from urllib.request import Request, urlopen

from manual import block
from steps import STEPS, finish, reported, step

URL_IN_MANUAL = "http://127.0.0.1:4437"
LEAT_URL = os.environ["LEAT_URL"]
WATCHDOG_S = 60


def write(method: str, body: bytes, headers: dict[str, str]) -> None:
    url = f"{LEAT_URL}/v1/stream/chats/42-draft"
    urlopen(Request(url, body, {"content-type": "application/json"} | headers, method=method)).close()


@step("the follower gets each message, and ends with its stream")
def follow() -> None:
    write("PUT", b'{"say":"hello"}', {})
    sample = block("streams/durable-streams.md", "python", "iter_json").replace(URL_IN_MANUAL, LEAT_URL)
    with subprocess.Popen([sys.executable, "-u", "-c", sample], stdout=subprocess.PIPE, text=True) as follower:
        watchdog = threading.Timer(WATCHDOG_S, follower.kill)
        watchdog.daemon = True
        watchdog.start()
        assert follower.stdout
        assert follower.stdout.readline() == "hello\n"
        write("POST", b'{"say":"goodbye"}', {"stream-closed": "true"})
        assert follower.stdout.read() == "goodbye\n"
    assert follower.returncode == 0, "the follower has failed, or has not ended by itself"


for number, (name, body) in enumerate(STEPS, 1):
    with reported(number, name):
        body()
finish()
