#!/usr/bin/env python3
"""Tests the rules of public_api.py on a small crate. Needs rustdoc."""

import os
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

HERE = Path(__file__).resolve().parent
RELEASE = """
#[doc(hidden)]
pub mod internal {
    pub struct State { pub next: u64 }
    pub struct Shown(u8);
    impl Shown { pub fn size(&self) -> u8 { self.0 } }
}
pub use internal::Shown;
pub enum Choice { One }
"""


class Rules(unittest.TestCase):
    def setUp(self) -> None:
        temporary = tempfile.TemporaryDirectory()
        self.addCleanup(temporary.cleanup)
        self.folder = Path(temporary.name)
        (self.folder / "exceptions").touch()
        self.assertEqual(self.run_script(RELEASE, "freeze").returncode, 0)

    def run_script(self, source: str, *command: str) -> subprocess.CompletedProcess[str]:
        library = self.folder / "lib.rs"
        library.write_text(source)
        rustdoc = [str(HERE / "rustdoc"), "--crate-name", "leat", "--edition", "2024", str(library)]
        variables = {"LEAT_DOC_FORMAT": "json", "CARGO_TARGET_DIR": str(self.folder)}
        subprocess.run(rustdoc, env=os.environ | variables, check=True)
        script = [sys.executable, str(HERE / "public_api.py"), "--json", str(self.folder / "doc/leat.json")]
        return subprocess.run(
            [*script, "--listings", str(self.folder), *command], capture_output=True, text=True, check=False
        )

    def assert_prints(self, source: str, *expected: str) -> None:
        """The check prints exactly these violations, and fails if there are any."""
        result = self.run_script(source, "check")
        printed = [line for line in result.stdout.splitlines() if line.startswith(("+ ", "- "))]
        self.assertEqual(printed, list(expected), result.stderr)
        self.assertEqual(result.returncode, 1 if expected else 0, result.stderr)

    def test_the_items_of_a_release_pass(self) -> None:
        self.assert_prints(RELEASE)

    def test_hidden_items_may_change(self) -> None:
        self.assert_prints(RELEASE.replace("State { pub next: u64 }", "Other { pub last: u8 }"))

    def test_an_item_that_a_hidden_module_defines_is_compared_if_it_is_shown(self) -> None:
        self.assert_prints(RELEASE.replace("fn size", "fn length"), "- fn Shown::size (self: &Self) -> u8")

    def test_an_exhaustive_enum_gets_no_variant(self) -> None:
        self.assert_prints(RELEASE.replace("One", "One, Two"), "- exhaustive Choice One")

    def test_a_new_type_must_be_able_to_grow(self) -> None:
        self.assert_prints(RELEASE + "pub enum New { One }", "+ exhaustive New")
        self.assert_prints(RELEASE + "#[non_exhaustive] pub enum New { One }")
        self.assert_prints(RELEASE + "pub struct New(u8);")

    def test_an_exception_must_be_a_difference(self) -> None:
        (self.folder / "exceptions").write_text("# The reason.\n+ exhaustive New\n")
        self.assert_prints(RELEASE + "pub enum New { One }")
        self.assertEqual(self.run_script(RELEASE, "check").returncode, 1)


if __name__ == "__main__":
    unittest.main()
