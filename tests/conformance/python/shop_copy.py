"""A shop that was copied out of the checkout, and its deployment to MiniStack with the real SAM CLI."""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from sam_project import ARCHITECTURE, ROOT, Project
from samtranslator.parser.parser import Parser
from samtranslator.translator.translator import Translator
from stack import EDITS, REGION, Emulator, Template, load, objects_with, wait_for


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


class Copy(Project):
    def __init__(self, example: str, scratch: Path, aws: Emulator) -> None:
        super().__init__("my shop", scratch, aws)
        self.kind = KINDS[example]
        source = ROOT / "examples" / example
        listing = ["git", "ls-files", "--cached", "--others", "--exclude-standard"]
        for name in subprocess.check_output(listing, cwd=source, text=True).splitlines():
            (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(source / name, self.folder / name)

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
        nested = self.folder / "vendor/leat-aws/template.yaml"
        self.assemble_package(nested.parent)
        template = load(nested)
        # The transform below needs the code in S3, so this uploads what the template names, as SAM would.
        s3 = self._aws.client("s3")
        s3.create_bucket(Bucket="package")
        for function in objects_with("CodeUri", template):
            name = function["CodeUri"]
            s3.put_object(Bucket="package", Key=name, Body=(nested.parent / name).read_bytes())
            function["CodeUri"] = f"s3://package/{name}"
        for edit in EDITS.values():
            edit(template, {})
        # The host name of a Function URL does not resolve, so the shop gets that of a forwarder.
        template["Outputs"]["FunctionUrl"] = template["Outputs"]["Endpoint"]
        template["Outputs"]["Endpoint"] = {"Value": f"{leat_url}/"}
        # MiniStack does not apply the transform of SAM to a nested stack.
        nested.write_text(json.dumps(translate(template)))
        # Its functions run on this machine.
        if self.kind is KINDS["shop-python"]:
            self.edit_template(r"Runtime: python3\.\d+", f"Runtime: python3.{sys.version_info.minor}")
        self.edit_template(r"\[arm64\]", f"[{ARCHITECTURE}]")

    def check_sam_build(self) -> None:
        """Checks that `sam build` builds the code, and that SAM finds all files, also those of the nested package."""
        nested = self.folder / "vendor/leat-aws/template.yaml"
        adapted = nested.read_text()
        self.assemble_package(nested.parent)
        shutil.rmtree(self.folder / "dist")
        self.run("sam build && sam package --resolve-s3")
        nested.write_text(adapted)

    def edit_template(self, pattern: str, replacement: str) -> None:
        path = self.folder / "template.yaml"
        edited, count = re.subn(pattern, replacement, path.read_text())
        assert count > 0, f"the template lacks {pattern}"
        path.write_text(edited)
