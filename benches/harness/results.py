"""Writes the raw results of a benchmark into a file of JSON lines, so that others can check the published figures.

The first line describes the machine and the builds of Leat. Each further line has one figure of one load and product,
with its value in every run.
"""

import argparse
import json
import os
import statistics
import subprocess
from datetime import date
from pathlib import Path

from benches.harness.loads import Figures


def add_results_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--results", type=Path, metavar="FILE", help="replace this file by the results of all runs")


def describe_build(leat: Path) -> dict[str, str]:
    """The version of an optimised build has its commit, and Cargo names its folder after the profile."""
    version = subprocess.check_output([leat, "--version"], text=True)
    return {"version": version.strip(), "profile": leat.resolve().parent.name}


def processor() -> str:
    lines = Path("/proc/cpuinfo").read_text().splitlines()
    # Linux on ARM names no model.
    models = (line.partition(":")[2].strip() for line in lines if line.startswith("model name"))
    return next(models, os.uname().machine)


class ResultFile:
    """The results of one benchmark. Without a path, they are not kept."""

    def __init__(self, path: Path | None, builds: dict[str, dict[str, str]]) -> None:
        self.path = path
        if path:
            path.write_text("")
        self.write({"date": str(date.today()), "processor": processor(), "cores": os.cpu_count(), "builds": builds})

    @classmethod
    def of_programs(cls, path: Path | None, leat: Path | None, baseline: Path | None) -> "ResultFile":
        programs = {"Leat": leat, "baseline": baseline}
        return cls(path, {name: describe_build(program) for name, program in programs.items() if program})

    def add(self, load: str, product: str, runs: list[Figures]) -> None:
        """Adds the runs of a load. A run without figures has failed."""
        row = {"load": load, "product": product}
        if not all(runs):
            self.write(row | {"failed runs": runs.count({})})
            return
        for figure in runs[0]:
            values = [round(run[figure], 3) for run in runs]
            spread = {"median": statistics.median(values), "min": min(values), "max": max(values)}
            self.write(row | {"figure": figure} | spread | {"runs": values})

    def write(self, line: object) -> None:
        if self.path:
            with self.path.open("a") as file:
                print(json.dumps(line, ensure_ascii=False), file=file)
