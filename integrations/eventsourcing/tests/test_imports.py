"""Another release of `leat-events` can replace the copy in this package, which limits what may be imported."""

import ast
from pathlib import Path
from unittest import TestCase

import leat_eventsourcing


def imported_modules(path):
    for node in ast.walk(ast.parse(path.read_text("utf-8"))):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.level == 0:
            yield node.module


class Imports(TestCase):
    def test_the_package_imports_only_the_modules_that_the_client_offers_to_it(self):
        files = Path(leat_eventsourcing.__file__).parent.rglob("*.py")
        modules = {module for path in files for module in imported_modules(path) if module.startswith("leat_events.")}
        self.assertEqual(modules, {"leat_events.connections", "leat_events.errors", "leat_events.transport"})
