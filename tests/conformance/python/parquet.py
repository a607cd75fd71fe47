"""Runs the statements of docs/operate/export.md with DuckDB."""

import json
import re
import subprocess
import unittest
from pathlib import Path
from urllib.request import Request, urlopen

import duckdb
from manual import LEAT, InEmptyFolder, block, run

# DuckDB guesses the columns of a file from its first 20,480 lines.
USUAL_LINES = 21_000


def create_uncapped_basin() -> None:
    """Creates a basin whose streams take timestamps in the future."""
    body = {"basin": "demo-basin", "config": {"default_stream_config": {"timestamping": {"uncapped": True}}}}
    with subprocess.Popen([LEAT, "serve", "--listen", "127.0.0.1:0"], stdout=subprocess.PIPE, text=True) as server:
        try:
            assert server.stdout
            urls = (re.search(r"http://127\.0\.0\.1:\d+", line) for line in server.stdout)
            url = next(filter(None, urls)).group()
            headers = {"content-type": "application/json"}
            urlopen(Request(f"{url}/v1/basins", json.dumps(body).encode(), headers), timeout=60).close()
        finally:
            server.terminate()
            server.communicate()


def convert(*scope: str) -> None:
    run(LEAT, "export", "demo-basin", *scope, "--events", "--output", "events.jsonl")
    [statement] = duckdb.extract_statements(block("operate/export.md", "sql", "COPY"))
    duckdb.execute(statement)


class Parquet(InEmptyFolder):
    def test_rare_fields_and_all_shapes_of_data_arrive(self) -> None:
        usual = {"type": "paid", "tags": ["shop:1"], "data": {"total": 2}}
        rare = [
            {
                "type": "other",
                "id": "2026-03-01",
                "metadata": {"k": "1", "K": "2"},
                "data": {"total": "none", "Total": [1]},
            },
            *(
                {"type": "shape", "data": data}
                for data in ["text", "", "1", 7, 0.1, 2**80, True, [1, "a"], {}, {"é": "\0"}]
            ),
            {"type": "binary", "data_base64": "/wA=", "metadata_base64": [["/w==", "AA=="]]},
            {"type": "private", "tags": ["shop:1"], "erased": True},
            {"lost": True},
            {"body": "", "timestamp": 2**63 + 1},
        ]
        lines = [json.dumps(line) for line in [usual] * USUAL_LINES + rare]
        create_uncapped_basin()
        run(LEAT, "import", "demo-basin", "shop", given="\n".join(lines))
        convert()

        table = duckdb.sql("FROM 'events.parquet' ORDER BY position")
        rows = [
            {name: value for name, value in zip(table.columns, row, strict=True) if value is not None}
            for row in table.fetchall()
        ]
        events = [json.loads(line) for line in Path("events.jsonl").read_text().splitlines()]
        self.assertEqual(len(events), len(lines))
        for row, event in zip(rows, events, strict=True):
            if "data" in row:
                row["data"] = json.loads(row["data"])
            self.assertEqual(row, {name: value for name, value in event.items() if value is not None})
        self.assertEqual(
            duckdb.sql(block("operate/export.md", "sql", "SELECT")).fetchall(), [("shop", 2 * USUAL_LINES)]
        )

    def test_files_of_increments_have_the_same_columns_even_without_events(self) -> None:
        run(LEAT, "import", "demo-basin", "shop", given='{"type":"a"}\n{"type":"b","data":1}')
        columns = []
        for after, count in [("0", 1), ("1", 0)]:
            convert("shop", "--after", after)
            self.assertEqual(len(duckdb.sql("FROM 'events.parquet'").fetchall()), count)
            columns.append(duckdb.sql("DESCRIBE 'events.parquet'").fetchall())
        self.assertEqual(columns[0], columns[1])


if __name__ == "__main__":
    unittest.main()
