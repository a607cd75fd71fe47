"""A real Prometheus with the rules of `infra/prometheus`, but with shorter times."""

import json
import re
import subprocess
from collections import defaultdict
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from benches.harness.servers import free_port
from tests.monitoring.stacks import Servers, fetch

RULES = sorted(Path("infra/prometheus").glob("*.yaml"))
# A scrape takes 4 s during an outage, and each window needs two scrapes.
SCRAPE_INTERVAL = "8s"
# What replaces each duration, and each threshold in seconds.
SHORTER = {
    "2m": "24s",
    "3m": "26s",
    "5m": "30s",
    "6m": "36s",
    "15m": "40s",
    "30m": "40s",
    "1h": "50s",
    "900": "30",
    "3600": "50",
}
# After this time, each rule has had the chance to fire.
LONGEST_RULE_SECONDS = 100


class Prometheus:
    def __init__(self, cleanup: ExitStack, folder: Path, jobs: dict[str, Servers]) -> None:
        for rules in RULES:
            shortened = re.sub(r"\w+", lambda word: SHORTER.get(word[0], word[0]), rules.read_text())
            (folder / rules.name).write_text(shortened)
        config = {
            "global": {"scrape_interval": SCRAPE_INTERVAL, "evaluation_interval": "2s"},
            "rule_files": [rules.name for rules in RULES],
            "scrape_configs": [
                {
                    "job_name": job,
                    "authorization": {"credentials": servers.scraper_token},
                    "scheme": servers.scheme,
                    "tls_config": {"insecure_skip_verify": True},
                    "file_sd_configs": [{"files": [str(servers.targets)]}],
                }
                for job, servers in jobs.items()
            ],
        }
        (folder / "prometheus.json").write_text(json.dumps(config))
        address = f"127.0.0.1:{free_port()}"
        flags = ["--config.file=prometheus.json", "--storage.tsdb.path=data", f"--web.listen-address={address}"]
        with (folder / "prometheus.log").open("wb") as log:
            process = cleanup.enter_context(subprocess.Popen(["prometheus", *flags], cwd=folder, stderr=log))
        cleanup.callback(process.kill)
        self.url = f"http://{address}"

    async def get(self, path: str, **parameters: str) -> Any:
        status, text = await fetch(self.url, "GET", f"/api/v1/{path}?{urlencode(parameters)}", None, {})
        assert status == 200, f"{parameters}: {text}"
        return json.loads(text)["data"]

    async def query(self, expression: str) -> list[Any]:
        """The series of an expression that have a number as their value."""
        data = await self.get("query", query=expression)
        return [series for series in data["result"] if series["value"][1] != "NaN"]

    async def firing(self) -> defaultdict[str, set[tuple[str, str]]]:
        """The name and the summary of each alert that fires, by job."""
        by_job = defaultdict(set)
        for alert in (await self.get("alerts"))["alerts"]:
            if alert["state"] == "firing":
                by_job[alert["labels"]["job"]].add((alert["labels"]["alertname"], alert["annotations"]["summary"]))
        return by_job

    async def active(self, job: str) -> set[str]:
        """The names of a job's alerts that fire or are pending."""
        return {series["metric"]["alertname"] for series in await self.query(f'ALERTS{{job="{job}"}}')}
