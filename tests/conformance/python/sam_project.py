"""A folder in which the real SAM CLI runs, with MiniStack in the place of AWS."""

import json
import os
import platform
import re
import shlex
import subprocess
import sys
import time
from pathlib import Path

from stack import EDITS, TEMPLATE, Emulator, Failure, load

ROOT = TEMPLATE.parent
# The functions of the emulator run on this machine.
ARCHITECTURE = platform.machine().replace("aarch64", "arm64")


def write_script(path: Path, command: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{command}\n")
    path.chmod(0o755)


def adapt_to_emulator(path: Path) -> None:
    template = load(path)
    for edit in EDITS.values():
        edit(template, {})
    path.write_text(json.dumps(template))


class Project:
    def __init__(self, name: str, scratch: Path, aws: Emulator) -> None:
        self.folder = scratch / name
        self.folder.mkdir(parents=True)
        self.profile = scratch / "aws-config"
        self._aws = aws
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

    def run(self, command: str) -> str:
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
        return ran.stdout

    def assemble_package(self, folder: Path, version: str = "1") -> None:
        """Writes Leat's package for AWS. Its bootstrap only starts the binary, which may be too large for MiniStack."""
        bootstrap = self.folder.with_name("bootstrap")
        write_script(bootstrap, f"# version {version}\nexec {shlex.quote(str(self._aws.binary))}")
        subprocess.run([sys.executable, ROOT / "infra/assemble.py", ARCHITECTURE, bootstrap, folder], check=True)
