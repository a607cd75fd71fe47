"""What the tests share. They run in a project in which `integrations/test server` has installed all packages."""

import os
import re
import subprocess
import sys
import time
from pathlib import Path

CHECKOUT = Path(os.environ["CHECKOUT"])
PROJECT = Path.cwd()
NPM_COMMAND = PROJECT / "node_modules/.bin/leat"
PIP_COMMAND = Path(sys.executable).with_name("leat")
TIMEOUT_SECONDS = 60


def run(*command, **options):
    return subprocess.run(command, check=False, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, **options)


def output_of(*command, **options):
    result = run(*command, **options)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def url_in(line):
    return re.search(r"http://\S+", line)[0]


def wait_until(condition):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


def write_program(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(0o755)
