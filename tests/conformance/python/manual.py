"""What the tests of the pages about export and migration share. LEAT_BINARY names the program."""

import json
import os
import re
import subprocess
import tempfile
import unittest
from contextlib import chdir
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[3]
LEAT = os.environ["LEAT_BINARY"]


def block(page: str, language: str, word: str) -> str:
    """The only block of code on a page that has this language and contains this word."""
    blocks: list[str] = re.findall(
        rf"^```{language}\n(.*?)^```", (ROOT / "docs" / page).read_text(), re.DOTALL | re.MULTILINE
    )
    [found] = [text for text in blocks if word in text]
    return found


def run(*command: str | Path, given: str = "") -> str:
    done = subprocess.run(command, input=given, capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == 0, f"{command}\n{done.stdout}\n{done.stderr}"
    return done.stdout


def exported(*arguments: str) -> list[dict[str, Any]]:
    return [json.loads(line) for line in run(LEAT, "export", "--events", *arguments).splitlines()]


class InEmptyFolder(unittest.TestCase):
    """Each test has a working directory of its own, and with it a store."""

    def setUp(self) -> None:
        folder = self.enterContext(tempfile.TemporaryDirectory())
        self.enterContext(chdir(folder))
