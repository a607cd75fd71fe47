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
    pub struct Open { pub old: u8, private: u8 }
    pub struct Pair<A, B>(A, B);
    impl<A, B> Pair<A, B> { pub fn old(&self) {} }
    pub struct Shown(u8);
    /* more */
}
pub use internal::Shown;
"""


def extended(*, root: str = "", internal: str = "") -> str:
    """The release with further items in its root, and in its hidden module."""
    return RELEASE.replace("/* more */", internal) + root


class Rules(unittest.TestCase):
    def setUp(self) -> None:
        temporary = tempfile.TemporaryDirectory()
        self.addCleanup(temporary.cleanup)
        self.folder = Path(temporary.name)
        (self.folder / "released").touch()
        (self.folder / "exceptions").touch()
        (self.folder / "additions").touch()
        self.assertEqual(self.run_script(RELEASE, "freeze", "release").returncode, 0)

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

    def test_the_hidden_and_exhaustive_items_of_a_release_pass(self) -> None:
        self.assert_prints(RELEASE)

    def test_a_further_release_repeats_no_line_and_is_checked_too(self) -> None:
        self.run_script(RELEASE + "pub fn later() {}", "freeze", "next")
        lines = (self.folder / "released").read_text().splitlines()
        self.assertEqual(len(lines), len(set(lines)))
        self.assert_prints(RELEASE, "- fn later ()")

    def test_a_released_exhaustive_struct_cannot_get_a_private_field(self) -> None:
        self.assert_prints(
            RELEASE.replace("pub next: u64", "pub next: u64, more: u8"), "- exhaustive internal::State {next}"
        )

    def test_private_items_documented_methods_and_types_that_can_grow_pass(self) -> None:
        root = (
            "#[non_exhaustive] pub enum Kind { One } "
            "#[non_exhaustive] pub struct Page { pub next: u64 } pub struct Id(u8);"
        )
        internal = "pub(crate) fn helper() {} impl Shown { pub fn more(&self) {} }"
        source = extended(root=root, internal=internal)
        self.assert_prints(source.replace("private: u8", "private: u8, pub(crate) more: u8"))

    def test_a_new_item_in_a_hidden_module_is_refused(self) -> None:
        self.assert_prints(extended(internal="pub fn helper() {}"), "+ hidden internal::helper")

    def test_a_new_member_of_a_hidden_type_is_refused(self) -> None:
        source = extended(internal="impl<A, B> Pair<A, B> { pub fn more(&self) {} }")
        source = source.replace("pub old: u8", "pub old: u8, pub more: u8")
        self.assert_prints(source, "+ hidden internal::Open.more", "+ hidden internal::Pair::more")

    def test_a_new_item_with_doc_hidden_is_refused(self) -> None:
        root = "#[doc(hidden)] pub fn helper() {} impl Shown { #[doc(hidden)] pub fn more(&self) {} }"
        self.assert_prints(extended(root=root), "+ hidden Shown::more", "+ hidden helper")

    def test_a_method_in_a_hidden_impl_block_is_refused(self) -> None:
        self.assert_prints(extended(root="#[doc(hidden)] impl Shown { pub fn more(&self) {} }"), "+ hidden Shown::more")

    def test_a_new_hidden_path_of_a_released_item_is_refused(self) -> None:
        self.assert_prints(extended(root="#[doc(hidden)] pub use internal::Open;"), "+ hidden Open")

    def test_a_new_type_that_only_a_signature_names_is_refused(self) -> None:
        root = "mod private { pub struct Secret(u8); } pub fn secret() -> private::Secret { todo!() }"
        self.assert_prints(extended(root=root), "+ hidden ?Secret")

    def test_new_exhaustive_structs_and_enums_are_refused(self) -> None:
        root = "pub struct Page { pub next: u64 } pub enum Kind { One }"
        self.assert_prints(extended(root=root), "+ exhaustive Kind", "+ exhaustive Page")

    def test_an_exception_counts_only_with_a_reason(self) -> None:
        source = extended(root="pub enum Order { Up, Down }")
        (self.folder / "additions").write_text("# The heading of the file.\n\nexhaustive Order\n")
        self.assert_prints(source, "+ exhaustive Order")
        (self.folder / "additions").write_text("# There is no third order.\nexhaustive Order\n")
        self.assert_prints(source)

    def test_an_exception_that_is_not_needed_is_refused(self) -> None:
        (self.folder / "additions").write_text("# There is no third order.\nexhaustive Order\n")
        result = self.run_script(RELEASE, "check")
        self.assertIn("because it is not refused: exhaustive Order", result.stdout)
        self.assertEqual(result.returncode, 1)


if __name__ == "__main__":
    unittest.main()
