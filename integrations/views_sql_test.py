"""Checks that the clients for TypeScript and Python ask the catalog of PostgreSQL the same questions.

Each client finds and changes the publications of the other, so their queries may differ only in white space.
"""

import json
import re
import runpy
import subprocess
import unittest
from pathlib import Path

HERE = Path(__file__).resolve().parent
PRINT_EXPORTS = "console.log(JSON.stringify(await import(process.argv[1])))"
# The parts from which the queries are made. TypeScript does not export them.
PARTS = {"LIST", "LINE", "INSIDE", "DESCRIPTION", "PUBLICATIONS", "IS_DETACHED", "COLUMNS"}


def words_of(queries: dict[str, str]) -> dict[str, list[str]]:
    return {
        name: re.findall(r"\w+|\S", query) for name, query in queries.items() if name.isupper() and name not in PARTS
    }


class CatalogQueries(unittest.TestCase):
    def test_both_clients_have_the_same_queries(self) -> None:
        for subject in ["dependents", "publications"]:
            module = (HERE / f"typescript/src/views/postgres-{subject}-sql.ts").as_uri()
            printed = subprocess.check_output(["node", "--input-type=module", "--eval", PRINT_EXPORTS, module])
            in_typescript = words_of(json.loads(printed))
            in_python = words_of(runpy.run_path(str(HERE / f"python/leat_events/views/postgres_{subject}_sql.py")))
            self.assertEqual(sorted(in_typescript), sorted(in_python))
            for name, words in in_typescript.items():
                self.assertEqual(words, in_python[name], name)


if __name__ == "__main__":
    unittest.main()
