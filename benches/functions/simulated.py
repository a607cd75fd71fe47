"""Measures appends that reach one stream at random times, in simulated time. Needs Linux, Rust and git.

It runs the loads of tests/engine/many_writers/tail_latency.rs, with five seeds each.
"""

import argparse
import json
import subprocess

from benches.functions.latency_table import print_header, print_row
from benches.harness.results import ResultFile, add_results_option

# The tests print this before each row.
ROW = "measured: "


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", default="", help="the rest of the name of a test, such as `_of_appends`")
    add_results_option(parser)
    arguments = parser.parse_args()
    commit = subprocess.check_output(["git", "describe", "--always", "--dirty", "--exclude=*"], text=True).strip()
    tests = ["cargo", "test", "--test", "engine", f"measure_tail_latency{arguments.only}"]
    output = subprocess.check_output([*tests, "--", "--ignored", "--show-output"], text=True)
    results = ResultFile(arguments.results, {"Leat": {"version": commit, "profile": "test"}})
    print_header()
    for line in output.splitlines():
        if line.startswith(ROW):
            row = json.loads(line.removeprefix(ROW))
            results.add(row["load"], "Leat", row["runs"])
            print_row(row["load"], "Leat", row["runs"])


if __name__ == "__main__":
    main()
