"""What this package imports from `leat_events`, and from which version of it."""

import ast
import subprocess
import sys
from importlib.metadata import version
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest import TestCase

import leat_eventsourcing


def imported_modules(path):
    for node in ast.walk(ast.parse(path.read_text("utf-8"))):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.level == 0:
            yield node.module


def import_beside_client(client_version):
    """Imports the package in a process that also finds an installation of `leat-events`."""
    with TemporaryDirectory() as folder:
        metadata = Path(folder, f"leat_events-{client_version}.dist-info", "METADATA")
        metadata.parent.mkdir()
        metadata.write_text(f"Name: leat-events\nVersion: {client_version}\n", "utf-8")
        command = [sys.executable, "-c", "import leat_eventsourcing.events"]
        return subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)


class Imports(TestCase):
    def test_the_package_imports_only_the_modules_that_the_client_offers_to_it(self):
        files = Path(leat_eventsourcing.__file__).parent.rglob("*.py")
        modules = {module for path in files for module in imported_modules(path) if module.startswith("leat_events.")}
        self.assertEqual(modules, {"leat_events.errors", "leat_events.transport"})

    def test_a_separately_installed_client_must_have_the_same_version(self):
        own = version("leat-eventsourcing")
        self.assertEqual(import_beside_client(own).returncode, 0)
        refusal = import_beside_client("0.1.15").stderr
        self.assertIn(f"ImportError: leat-eventsourcing {own} needs the same version of leat-events", refusal)
        self.assertIn("but 0.1.15 is installed", refusal)
