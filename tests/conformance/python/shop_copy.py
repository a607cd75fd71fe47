"""A shop that was copied out of the checkout, and its deployment to MiniStack with the real SAM CLI."""

import json
import os
import platform
import re
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from samtranslator.parser.parser import Parser
from samtranslator.translator.translator import Translator
from stack import EDITS, REGION, TEMPLATE, Emulator, Failure, Template, load, wait_for

ROOT = TEMPLATE.parent


@dataclass
class Kind:
    """The basin of a shop, and the commands of its README."""

    basin: str
    prepare: list[str]
    test: str
    start: str
    watch: str
    deploy: str


KINDS = {
    "shop": Kind("ticket-shop", ["npm run check"], "npm test", "npm start", "npm run dev", "npm run deploy --"),
    "shop-python": Kind(
        "python-ticket-shop",
        ["python3 -m venv .venv", "pip install -r requirements-local.txt vendor/*.whl"],
        "python -m unittest",
        "python server.py",
        'watchfiles --filter python "python server.py"',
        "./deploy",
    ),
}


def translate(template: Template) -> Template:
    """Applies the transform of SAM, which needs a region but no connection."""
    os.environ["AWS_DEFAULT_REGION"] = REGION
    return Translator({}, Parser()).translate(template, {})


class Copy:
    def __init__(self, example: str, scratch: Path, aws: Emulator) -> None:
        self.folder = scratch / "my shop"
        self.kind = KINDS[example]
        self.profile = scratch / "aws-config"
        self._aws = aws
        source = ROOT / "examples" / example
        listing = ["git", "ls-files", "--cached", "--others", "--exclude-standard"]
        for name in subprocess.check_output(listing, cwd=source, text=True).splitlines():
            (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(source / name, self.folder / name)
        # The folder of SAM also has a Python, which must not hide that of the system.
        (scratch / "sam").symlink_to(os.environ["LEAT_SAM"])
        # So SAM does not ask for a newer release.
        (scratch / "metadata.json").write_text(json.dumps({"lastVersionCheck": time.time()}))
        inherited = {name: value for name, value in os.environ.items() if not re.match("AWS_|LEAT_|PYTHONPATH", name)}
        self._variables = inherited | {
            "PATH": f"{self.folder}/.venv/bin:{scratch}:{os.environ['PATH']}",
            "LEAT_BINARY": str(aws.binary),
            "AWS_ENDPOINT_URL": f"http://127.0.0.1:{aws.port}",
            "AWS_ACCESS_KEY_ID": "test",
            "AWS_SECRET_ACCESS_KEY": "test",
            "AWS_CONFIG_FILE": str(self.profile),
            "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
            "AWS_EC2_METADATA_DISABLED": "true",
            "SAM_CLI_TELEMETRY": "0",
            "SAM_CLI_POLL_DELAY": "0.5",
            "__SAM_CLI_APP_DIR": str(scratch),
        }

    def run(self, command: str) -> None:
        ran = subprocess.run(
            command,
            check=False,
            shell=True,
            cwd=self.folder,
            env=self._variables,
            capture_output=True,
            text=True,
            timeout=600,
        )
        if ran.returncode != 0:
            raise Failure(f"`{command}` has failed:\n{ran.stdout}{ran.stderr}")

    @contextmanager
    def started(self, command: str, **settings: str) -> Iterator[str]:
        """Runs the shop on this machine with these further variables, and yields its address."""
        log = self.folder / "log"
        variables = self._variables | {"PORT": "0"} | settings
        # A background job of a shell ignores SIGINT. The shop would inherit that, and watchfiles would never stop.
        signal.signal(signal.SIGINT, signal.default_int_handler)
        with log.open("w") as output:
            server = subprocess.Popen(
                shlex.split(command), cwd=self.folder, env=variables, stdout=output, start_new_session=True
            )

        def addresses() -> list[str]:
            assert server.poll() is None, log.read_text()
            return re.findall(r"The shop is open at (\S+)\n", log.read_text())

        try:
            wait_for("the shop", addresses)
            yield addresses()[0]
        finally:
            if server.poll() is None:
                os.killpg(server.pid, signal.SIGINT)
                server.wait(timeout=120)

    def adapt_to_emulator(self, leat_url: str) -> None:
        """Stands in for `examples/vendor aws`, with the binary under test and the `EDITS` of Leat's template."""
        template = load()
        template["Globals"]["Function"]["CodeUri"] = self._aws.upload(REGION)
        for edit in EDITS.values():
            edit(template, {})
        # The host name of a Function URL does not resolve, so the shop gets that of a forwarder.
        template["Outputs"]["FunctionUrl"] = template["Outputs"]["Endpoint"]
        template["Outputs"]["Endpoint"] = {"Value": f"{leat_url}/"}
        # MiniStack does not apply the transform of SAM to a nested stack.
        nested = self.folder / "vendor/leat-aws/template.yaml"
        nested.parent.mkdir(exist_ok=True)
        nested.write_text(json.dumps(translate(template)))
        # Its functions run on this machine.
        if self.kind is KINDS["shop-python"]:
            self.edit_template(r"Runtime: python3\.\d+", f"Runtime: python3.{sys.version_info.minor}")
        self.edit_template(r"\[arm64\]", f"[{platform.machine().replace('aarch64', 'arm64')}]")

    def edit_template(self, pattern: str, replacement: str) -> None:
        path = self.folder / "template.yaml"
        edited, count = re.subn(pattern, replacement, path.read_text())
        assert count > 0, f"the template lacks {pattern}"
        path.write_text(edited)
