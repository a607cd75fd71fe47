"""Tests which Python `infra/package` takes for its tools. `infra/package check` runs this."""

import os
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

# A Python that reports another version. Its environments are copies of itself, and its pip only logs that version.
STAND_IN = """#!/bin/sh
case "$1 $2" in
"-m venv") rm -rf "$4" && mkdir -p "$4/bin" && cp "$0" "$4/bin/python" ;;
"-m pip") echo 3.{minor} >>"{log}" ;;
"-c import venv"*) ;;
*) exec "{real}" -c "import sys; sys.version_info = (3, {minor}, 0); $2" ;;
esac
"""


class ChoiceOfPython(unittest.TestCase):
    def setUp(self) -> None:
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.log = self.folder / "log"
        # These hide the Pythons of this machine.
        for name in ("python3", "python3.11", "python3.12", "python3.13", "python3.14"):
            self.install(name, 15)

    def install(self, name: str, minor: int) -> Path:
        path = self.folder / name
        path.write_text(STAND_IN.format(minor=minor, log=self.log, real=sys.executable), encoding="utf-8")
        path.chmod(0o755)
        return path

    def tools(self, python: str = "") -> tuple[str, list[str]]:
        """Returns the error of `infra/package tools`, and the version of Python in each call of pip."""
        self.log.write_text("", encoding="utf-8")
        variables = {"PATH": f"{self.folder}:{os.environ['PATH']}", "CARGO_TARGET_DIR": str(self.folder)}
        command = [str(Path(__file__).with_name("package")), "tools"]
        ran = subprocess.run(command, env=variables | {"PYTHON": python}, capture_output=True, text=True, check=False)
        return ran.stderr if ran.returncode else "", self.log.read_text(encoding="utf-8").split()

    def test_a_python_that_is_too_new_is_refused_before_pip_runs(self) -> None:
        error, installations = self.tools()
        self.assertIn("Python 3.11 to 3.14", error)
        self.assertEqual(installations, [])

    def test_an_environment_is_replaced_if_its_python_does_not_fit_or_another_is_named(self) -> None:
        environment = self.folder / "tools/aws/bin"
        environment.mkdir(parents=True)
        shutil.copy(self.folder / "python3", environment / "python")
        self.install("python3.14", 14)
        self.assertEqual(self.tools(), ("", ["3.14", "3.14"]))
        older = str(self.install("older", 11))
        self.assertEqual(self.tools(older), ("", ["3.11", "3.11"]))
        self.assertEqual([self.tools(older), self.tools()], [("", []), ("", [])])


if __name__ == "__main__":
    unittest.main()
