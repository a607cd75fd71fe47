"""Measures the peak memory of the functions of both shops and of the backup once a shop has grown, and prints a table.

Each function is a process that runs the real handler, and gets its Lambda events one after the other.
Needs Linux, a Node with `node:sqlite`, the packages of examples/shop, and a Python with those of examples/shop-python.
"""

import argparse
import asyncio
import json
import subprocess
import sys
import uuid
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from benches.applications.shop import SHOP, STREAM, Bench
from benches.applications.shop_history import LONG_SHOW
from benches.harness.cloud import FUNCTION_VARIABLES
from benches.harness.s3 import encode_head, read_message
from benches.harness.servers import BASIN, NO_SWEEPS, TOKEN, Deployment, LoadError, Product, Server, peak_mib
from benches.harness.table import positive, program

LANGUAGES = ["TypeScript", "Python"]
SECRET_VARIABLES = ["TOKEN_SECRET", "HASH_KEY_SECRET", "COOKIE_KEY_SECRET", "STAFF_PASSWORD_SECRET"]
# All secrets have this text, so it is also the password of the staff.
SECRET = json.dumps({"token": TOKEN})
BATCH_MESSAGES = 5
WARM_REQUESTS = 200
# These stand in for the runtimes of Lambda. Their argument names the handler, and each line has one event.
NODE_RUNTIME = """
const handler = (await import("./lambda.mjs"))[process.argv[1]];
for await (const line of (await import("node:readline")).createInterface({ input: process.stdin })) {
  console.log(JSON.stringify(await handler(JSON.parse(line))));
}"""
PYTHON_RUNTIME = f"""
import importlib, json, sys, services
services.BASIN = {BASIN!r}
handler = importlib.import_module("functions." + sys.argv[1]).handler
for line in sys.stdin:
    print(json.dumps(handler(json.loads(line), None)), flush=True)"""


class Function:
    def __init__(self, deployment: Deployment, command: list[str], folder: Path) -> None:
        self.log = deployment.folder / f"{uuid.uuid4()}.log"
        self.cookies: list[str] = []
        pipe = subprocess.PIPE
        with self.log.open("w") as log:
            self.process = subprocess.Popen(
                command, cwd=folder, env=deployment.environment, stdin=pipe, stdout=pipe, stderr=log, text=True
            )
        deployment.enter_context(self.process)
        deployment.callback(self.process.kill)

    async def invoke(self, event: object) -> Any:
        print(json.dumps(event), file=self.process.stdin, flush=True)
        assert self.process.stdout
        if response := await asyncio.to_thread(self.process.stdout.readline):
            return json.loads(response)
        raise LoadError(f"a function has ended: {self.log.read_text()}")

    async def request(self, path: str, **form: str) -> None:
        """Gets a page, or posts a form."""
        host = "bench.lambda-url.us-east-1.on.aws"
        http = {"method": "POST" if form else "GET", "path": path, "sourceIp": "192.0.2.1"}
        headers = {"host": host, "origin": f"https://{host}", "content-type": "application/x-www-form-urlencoded"}
        context = {"domainName": host, "http": http}
        event = {"version": "2.0", "rawPath": path, "rawQueryString": "", "requestContext": context}
        response = await self.invoke(event | {"headers": headers, "cookies": self.cookies, "body": urlencode(form)})
        if response["statusCode"] != 200 and not (form and response["statusCode"] == 303):
            raise LoadError(f"{path}: {response['statusCode']} {self.log.read_text()}")
        self.cookies += [cookie.partition(";")[0] for cookie in response.get("cookies", [])]

    async def react(self, subscription: str, events: list[object]) -> None:
        envelope = {"subscription_id": subscription, "basin": BASIN, "stream": "shop"}
        bodies = [json.dumps(envelope | {"events": [event]}) for event in events]
        report = await self.invoke({"Records": [{"messageId": str(uuid.uuid4()), "body": body} for body in bodies]})
        if report["batchItemFailures"]:
            raise LoadError(f"a reaction has failed: {self.log.read_text()}")


async def serve_secrets(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    body = json.dumps({"SecretString": SECRET}).encode()
    while await read_message(reader):
        writer.write(encode_head("HTTP/1.1 200 OK", {"content-length": str(len(body))}) + body)


def bundle_shop(folder: Path, basin: str = BASIN) -> None:
    """Builds the functions as examples/shop/build.ts does, but for this basin."""
    banner = 'const require = (await import("node:module")).createRequire(import.meta.url);'
    flags = ["--bundle", "--platform=node", "--format=esm", f"--banner:js={banner}", "--log-level=warning"]
    code = subprocess.check_output(["node_modules/.bin/esbuild", "lambda.ts", *flags], cwd=SHOP, text=True)
    (folder / "lambda.mjs").write_text(code.replace('"ticket-shop"', json.dumps(basin)))


async def use_pages(web: Function, customer: str) -> None:
    """Buys a ticket, builds all three views, forgets a customer, and sets the start of the longest show."""
    order = str(uuid.uuid4())
    await web.request("/")
    await web.request("/register", email=f"{order}@example.com")
    await web.request("/orders", order=order, show=LONG_SHOW)
    await web.request(f"/orders/{order}/payment", confirmed="yes")
    await web.request("/staff/login", password=SECRET)
    await web.request("/staff")
    await web.request("/staff/search", text=customer)
    await web.request("/staff/forget", customer=customer)
    await web.request("/staff/starts", show=LONG_SHOW, start="2040-05-02T20:00")
    for _ in range(WARM_REQUESTS):
        await web.request(f"/orders/{order}")


async def use_reactions(reactions: Function, server: Server) -> None:
    """Lists all guests of the longest show, and reminds the last ones."""

    async def newest(kind: str, count: int) -> list[object]:
        page = json.loads(await server.request(f"{STREAM}/events?type={kind}&backwards=true&limit={count}"))
        if len(page["events"]) != count:
            raise LoadError(f"the shop has fewer than {count} events of the type {kind}")
        return list(page["events"])

    await reactions.react("reminders", await newest("announced", 1))
    reminders = await newest("reminder-due", WARM_REQUESTS)
    for first in range(0, len(reminders), BATCH_MESSAGES):
        await reactions.react("reminders", reminders[first : first + BATCH_MESSAGES])


async def backup_peak_mib(bench: Bench) -> float:
    """Makes a first generation, with the settings of a function of 512 MB."""
    cloud = bench.cloud
    cloud.idle["backup"] = asyncio.LifoQueue()
    settings = {"LEAT_STORE": "s3://bench/data", "LEAT_BACKUP": "s3://bench/backup", "LEAT_LOG": "error"}
    function = {name: value for name, value in FUNCTION_VARIABLES.items() if name.startswith("AWS_")}
    process = await cloud.add_environment(bench.leat, "backup", cloud.aws | function | settings)
    generation = await cloud.invoke("backup", {})
    if not generation.get("finished_at"):
        raise LoadError(f"the backup is not complete: {generation}")
    return peak_mib(process.pid)


async def measure(leat: Path, language: str, events: int) -> None:
    """Prints the row of one shop. It has a store of its own, because the shops name some fields differently."""
    with Deployment(Product("Leat", leat, is_leat=True), "S3") as deployment:
        bench = Bench(deployment)
        await bench.open()
        await bench.fill(events)
        server = await deployment.add_server(NO_SWEEPS)
        deployment.environment |= {name: name for name in SECRET_VARIABLES} | {
            "LEAT_URL": f"http://127.0.0.1:{server.port}",
            "AWS_DEFAULT_REGION": "us-east-1",
            "AWS_ENDPOINT_URL_SECRETS_MANAGER": f"http://{await bench.cloud.listen(serve_secrets)}",
            "TMPDIR": str(deployment.folder),
        }
        if language == "TypeScript":
            folder = deployment.folder
            bundle_shop(folder)
            command = ["node", "--input-type=module", "--eval", NODE_RUNTIME]
        else:
            folder = SHOP.with_name("shop-python")
            command = [sys.executable, "-B", "-c", PYTHON_RUNTIME]
        web = Function(deployment, [*command, "web"], folder)
        await use_pages(web, bench.history.customers[1])
        print(f"| {language} | {peak_mib(web.process.pid):.0f} |", end="", flush=True)
        reactions = Function(deployment, [*command, "react"], folder)
        await use_reactions(reactions, server)
        print(f" {peak_mib(reactions.process.pid):.0f} |", end="", flush=True)
        await server.kill()
        print(f" {await backup_peak_mib(bench):.0f} |", flush=True)


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--leat", type=program, required=True, help="the program")
    parser.add_argument("--events", type=positive, default=300_000, help="a million take about 1 GiB of memory")
    parser.add_argument("--shops", nargs="+", choices=LANGUAGES, default=LANGUAGES)
    arguments = parser.parse_args()
    print(f"Peak MiB with {arguments.events:,} events\n")
    print("| Shop | Pages | Reactions | Backup |\n|---|--:|--:|--:|")
    for language in arguments.shops:
        await measure(arguments.leat, language, arguments.events)


if __name__ == "__main__":
    asyncio.run(main())
