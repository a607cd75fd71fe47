#!/usr/bin/env python3
"""Computes the tables of infra/COSTS.md from the prices and request counts below, and writes them.

With --check, it only checks that they are up to date, and that other pages name the same figures.
"""

import math
import re
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
PAGE = ROOT / "infra" / "COSTS.md"

HOURS = 730  # in a month
SECONDS = HOURS * 3600
MILLION = 1_000_000

# US dollars in us-east-1.
STANDARD = {"put": 5.00, "get": 0.40, "gb_month": 0.023}  # requests: per million
EXPRESS = {"put": 1.13, "get": 0.03, "gb_month": 0.11, "gb_written": 0.0032, "gb_read": 0.0006}
LAMBDA_REQUESTS = 0.20  # per million
LAMBDA_GB_SECOND = 0.0000166667
WEB_REQUESTS = 0.30  # per million
WEB_CPU_SECOND, WEB_GB_SECOND = 0.0000276944, 0.0000036667
HTTP_API_REQUESTS, QUEUE_REQUESTS = 1.00, 0.40  # per million
LOG_GB = 0.50
ALARM = 0.10  # per metric and month
CUSTOM_METRIC = 0.30  # per month
SECRET = 0.40  # per month
SECRET_REQUESTS = 5.00  # per million
FARGATE_CPU_HOUR, FARGATE_GB_HOUR = 0.03238, 0.00356  # arm64
BALANCER_HOUR, BALANCER_UNIT_HOUR = 0.0225, 0.006
ADDRESS_HOUR = 0.005  # public IPv4 address

# Requests to the bucket: PUT and LIST, GET. tests/engine/appends_and_reads/request_counts.rs counts most of them.
OPERATIONS = {
    "small append, by the process that appended last": (1, 0),
    "small append, by another process that reads the state first": (1, 1),
    "small append, after a conflict with another process": (2, 1),
    "large append, with 2 or 3 PUT": (2.5, 0),
    "read of a short stream, or of its end": (0, 1),
    "read of ten data objects": (0, 11),
    "create a stream, also by a small append": (3, 3),
    "the same with infinite retention": (2, 3),
    "delete a stream": (2, 2),
    "list one page of streams": (1, 1),
    "a sweep that finds nothing to do": (2, 1),
    "visit of the sweeper to a stream without data objects": (2, 2),
}
# The cleanup of an erasure lists the saved states and reads each: tests/engine/erasure/beside_states.rs counts that.
STATES = 100_000
STATES_LISTS = STATES // 1_000

# Means of a command with a state on a function, counted in the same way: `just bench-commands --loads long`.
COMMANDS = {
    "client that has decided before": (1.15, 1.57),
    "new client, which reads the saved state": (1.19, 2.61),
}
# A read, an append, and a save for every tenth command.
COMMAND_HTTP_REQUESTS = 2.1

# One append on functions with a subscription: PUT and LIST, GET, requests to SQS, invocations: `just bench-functions --seconds 45`.
SUBSCRIPTIONS = {
    "one stream, delivered, lone appends": (3, 6.1, 4, 2),
    "one stream, delivered, 10 a second": (3, 5.1, 1.4, 1.4),
    "feed, nothing to deliver, lone appends": (6, 16.1, 6, 3),
    "feed, nothing to deliver, 10 a second to one stream": (4.1, 4.9, 0.3, 1.1),
    "feed, nothing to deliver, 10 a second to 100 streams": (3.9, 14.5, 3.8, 2.3),
}
# The same counts for the delivery of 1,000 waiting events: `just bench-functions --only backlog`.
BACKLOGS = {
    "to a queue": (2.5, 7.9, 101, 0.3),
    "to one group of a FIFO queue": (6, 40, 1006, 2.5),
}
QUEUE_MS = 15
# The same counts for functions with little traffic, and then the reads of the secret: benches/functions/quiet.py.
RARE_APPEND = (2, 0, 0, 1, 1)
QUIET_ORDER = (10.7, 13, 0, 9, 9)
QUIET_ORDER_WITH_REACTION = (17.3, 39.3, 16, 14, 9)
QUIET_ORDER_WITH_DEADLINE = (18.3, 63.3, 20, 15, 9)
QUIET_ORDER_WITH_PAGE = (18.7, 123.7, 20, 75, 10)
SWEEP_WITH_SUBSCRIPTION = (5, 5, 0, 1, 0)
# For one idle tenant with a waiting timer, from `cargo test --test engine no_job_grows -- --nocapture`.
TENANT_SWEEP_GETS, TENANT_BASIN_SWEEP_GETS, TENANT_CHECK_GETS = 3, 3, 2
TENANT_REMINDER = (0, 4, 3, 1)
TENANTS, TENANTS_SWEPT_AT_ONCE = 1_000, 16
PAGE_INTERVAL_SECONDS = 5
# A command every minute, and five for each order.
QUIET_ORDERS_MONTH = HOURS * 60 // 5
SWEEPS_MONTH = HOURS * 6
# An assumption about AWS Lambda: it keeps five long polls of 20 s open on an idle queue.
QUEUE_POLLS_MONTH = 5 * SECONDS / 20

# Requests of an invocation of the backup function without work: tests/lambda/backup.rs counts those to the backup.
IDLE_BACKUP = (2, 9)

# Requests for an express stream: PUT and GET to the bucket, then to the express store.
EXPRESS_OPERATIONS = {
    "small append, by the process that appended last": (0, 0, 1, 0),
    "large append, with 2 or 3 PUT": (1.5, 0, 1, 0),
    "read of a short stream, or of its end": (0, 0, 0, 1),
    "create a stream": (3, 3, 1, 0),
    "delete a stream": (2, 2, 1, 1),
}
# What a request to the express store transfers on average.
EXPRESS_GB = 17 * 1024 / 1e9

# Random appends a second to one stream on functions: PUT and LIST, GET, and dollars per million for these requests and the time
# of the functions: `measure_tail_latency_of_appends` in tests/engine.
ONE_STREAM = {1: (1.08, 0.87, 6.4), 3: (1.8, 2.15, 10.9), 5: (3.26, 3.33, 19.1), 20: (3.88, 9.32, 25.3)}
# Dollars per million appends of one process that commits each alone: `measure_contention` in tests/engine.
LONE_WRITER = 5.23
# Dollars per million appends, at 200 a second to 500 streams: `just bench-peer`.
BUSY_SERVER = 0.41
# Dollars per million streams with 5 and with 200 appends, until their last visit: tests/engine/lifecycle/short_streams.rs.
LIVES = {
    "S2 stream, created by its first append": (53.2, 1028.2),
    "S2 stream, created empty": (69.0, 1044.0),
    "Durable Stream, created with its first message": (53.2, 1028.2),
}
# Dollars per million orders of five events, until the last event and in the first year: `just measure-loads`.
ORDERS = {
    "server, infinite retention": (13.16, 19.85),
    "server, retention of a week": (18.16, 35.26),
    "function, infinite retention": (34.05, 34.56),
    "function, retention of a week": (39.00, 49.85),
}
# PUT and GET a second of a server with a journal, while clients follow all streams: `just bench-feed --loads chats`.
JOURNAL_FOLLOWED = (16.3, 30.5)

# Milliseconds on AWS Lambda with 512 MB: a PUT and a GET as in docs/design/benchmarks.md, and an assumption for everything else.
PUT_MS, GET_MS, OTHER_MS = 60, 25, 5
MEMORY_GB = 0.5
# Bytes of log for each request, with 26 that CloudWatch adds to each line.
LOG_LEAT = 322 + 26
# Metrics that a function writes once a minute, and the bytes of their entry with 100 durations.
FUNCTION_METRICS, LOG_METRICS = 4, 1030 + 26
# GETs a second to follow a stream: with constant changes, the same for an express stream, and without changes.
FOLLOW_BUSY, FOLLOW_EXPRESS, FOLLOW_IDLE = 10, 50, 1
# The same without changes in the express store, and the limit for all such streams of a process.
FOLLOW_EXPRESS_IDLE, FOLLOW_EXPRESS_IDLE_MAX = 13, 500
# The same for the manifest of a stream whose owner sends hints.
FOLLOW_HINTED = 0.1

# Assumptions about Web Functions: the memory that an environment uses, and CPU time for each request and each second.
WEB_MEMORY_GB, WEB_CPU_MS = 0.2, 1
# Environments under steady load, and the seconds for which an idle one lives.
WEB_ENVIRONMENTS, WEB_IDLE_SECONDS = 2, 375
# Metrics in the alarms of infra/web-function.yaml, and the seconds of a live read with its default Timeout.
WEB_ALARM_METRICS, WEB_LIVE_READ_SECONDS = 12, 54
# Dollars per million commands, at 20 a second on one stream. For classic functions, they pay for S3 and the time of the functions:
# `measure_tail_latency_of_commands`. For two processes and for one, they pay for S3: `measure_few_writers`.
SALE_FUNCTIONS, SALE_TWO_PROCESSES, SALE_ONE_PROCESS = 25.7, 4.12, 3.59

FUNCTION_SECOND = MEMORY_GB * LAMBDA_GB_SECOND


def store(counts):
    """Dollars per million operations."""
    put, get = counts
    return put * STANDARD["put"] + get * STANDARD["get"]


def express(counts):
    """Dollars per million operations on an express stream."""
    *main, put, get = counts
    put_price = EXPRESS["put"] + MILLION * EXPRESS_GB * EXPRESS["gb_written"]
    get_price = EXPRESS["get"] + MILLION * EXPRESS_GB * EXPRESS["gb_read"]
    return store(main) + put * put_price + get * get_price


def function(counts, memory_gb=MEMORY_GB, invocations=1):
    """Dollars per million operations on a function, with its requests to the bucket."""
    put, get = counts
    milliseconds = put * PUT_MS + get * GET_MS + invocations * OTHER_MS
    return invocations * LAMBDA_REQUESTS + milliseconds / 1000 * memory_gb * LAMBDA_GB_SECOND * MILLION + store(counts)


def stack(counts):
    """Dollars per million operations that may take several functions and a queue."""
    put, get, queue, invocations = counts
    return function((put, get), invocations=invocations) + queue * QUEUE_REQUESTS


def backlog(counts):
    """Dollars per million waiting events. The function mostly waits for the queue."""
    _, _, queue, _ = counts
    return (stack(counts) + queue * QUEUE_MS / 1000 * FUNCTION_SECOND * MILLION) / 1000


def quiet(counts):
    """The same for operations that are so rare that their reads of the secret matter."""
    *others, secrets = counts
    return stack(others) + secrets * (SECRET_REQUESTS + GET_MS / 1000 * FUNCTION_SECOND * MILLION)


def follow_hour(gets_per_second):
    """Dollars for an hour in which a function follows a stream."""
    return 3600 * (FUNCTION_SECOND + gets_per_second * STANDARD["get"] / MILLION)


# A server renews its heartbeat and lists those of all servers every 10 s: tests/http/subscriptions/restarts.rs.
HEARTBEAT_MONTH = 2 * SECONDS / 10 / MILLION * STANDARD["put"]
# infra/server.yaml with one server and two subnets.
SERVER = {
    "server with 0.5 CPU and 1 GB": HOURS * (0.5 * FARGATE_CPU_HOUR + FARGATE_GB_HOUR),
    "load balancer": HOURS * (BALANCER_HOUR + BALANCER_UNIT_HOUR),
    "three public addresses": HOURS * 3 * ADDRESS_HOUR,
    "heartbeat": HEARTBEAT_MONTH,
}
SERVER_MONTH = sum(SERVER.values())

LONE, FOREIGN = (
    OPERATIONS["small append, by the process that appended last"],
    OPERATIONS["small append, by another process that reads the state first"],
)
READ = OPERATIONS["read of a short stream, or of its end"]
IDLE_SWEEP = function(OPERATIONS["a sweep that finds nothing to do"])

# Dollars a month for template.yaml without traffic, and what its subscriptions add to that.
IDLE = {
    "secret with the root token": SECRET,
    "alarms, on eleven metrics": 11 * ALARM,
    "metric of the sweeper": CUSTOM_METRIC,
    f"{SWEEPS_MONTH:,} sweeps": SWEEPS_MONTH / MILLION * IDLE_SWEEP,
}
IDLE_SUBSCRIPTIONS = (
    2 * (CUSTOM_METRIC + ALARM)
    + ALARM  # for lost events, whose metric exists only during a loss
    + QUEUE_POLLS_MONTH / MILLION * QUEUE_REQUESTS
    + SWEEPS_MONTH / MILLION * (quiet(SWEEP_WITH_SUBSCRIPTION) - IDLE_SWEEP)
)
METRICS_LOG_MONTH = HOURS * 60 * LOG_METRICS * LOG_GB / 1e9

SHOP = {
    "orders with their reactions and deadlines": QUIET_ORDERS_MONTH / MILLION * quiet(QUIET_ORDER_WITH_DEADLINE),
    "their pages": QUIET_ORDERS_MONTH / MILLION * (quiet(QUIET_ORDER_WITH_PAGE) - quiet(QUIET_ORDER_WITH_DEADLINE)),
    "[fixed costs](#without-traffic), with subscriptions": sum(IDLE.values()) + IDLE_SUBSCRIPTIONS,
    # The metrics of the functions and of the cost alarm, and the logs of one environment for requests and one for deliveries.
    "[metrics for CloudWatch](#metrics)": (FUNCTION_METRICS + 1) * CUSTOM_METRIC + 2 * METRICS_LOG_MONTH,
}


def server_appends_month(per_second):
    """Dollars for the small appends of a month. A busy server sends a limited number of PUTs, whatever the rate."""
    return min(per_second, JOURNAL_FOLLOWED[0]) * SECONDS * STANDARD["put"] / MILLION


def cheaper_from():
    """Appends a second, and live readers, from which a server is cheaper than functions."""
    appends = next(
        rate
        for rate in range(1, 1000)
        if SERVER_MONTH + server_appends_month(rate) < rate * SECONDS / MILLION * function(FOREIGN)
    )
    readers = math.ceil(SERVER_MONTH / (HOURS * follow_hour(FOLLOW_BUSY)))
    return appends, readers


def bills():
    """Examples: name, dollars a month with functions, and with a server."""
    appends = 200 * SECONDS / MILLION
    reads = 50 * SECONDS / MILLION
    gigabytes = 200 * 300 * SECONDS / 1e9
    stored = gigabytes * STANDARD["gb_month"]
    yield (
        "SaaS: 200 appends and 50 reads a second on 500 long-lived streams, all day, records of 300 bytes kept for a month",
        appends * function(FOREIGN) + reads * function(READ) + stored,
        SERVER_MONTH + appends * BUSY_SERVER + reads * store(READ) + stored,
    )

    hours = 8 * HOURS / 24
    messages = 2000 / 30 * hours * 3600 / MILLION
    yield (
        "2,000 live chats: open for 8 hours a day, a message every 30 seconds in each",
        2000 * hours * follow_hour(FOLLOW_IDLE) + messages * function(FOREIGN),
        SERVER_MONTH + hours * 3600 / MILLION * store(JOURNAL_FOLLOWED),
    )


def one_stream_month(per_second: int) -> tuple[float, float]:
    """Dollars a month for random appends to one stream: on functions, and at most on a server."""
    appends = per_second * SECONDS / MILLION
    return appends * (ONE_STREAM[per_second][2] + LAMBDA_REQUESTS), SERVER_MONTH + appends * LONE_WRITER


def second_server() -> dict[str, float]:
    """Dollars a month that a second server adds to the 2,000 chats. Half of them are followed on the other server."""
    million_seconds = SECONDS / 3 / MILLION
    # Each server reads each entry of the other, and looks for the end after each entry and at each poll.
    journal_gets = 2 * (2 * JOURNAL_FOLLOWED[0] + FOLLOW_BUSY)
    return {
        "the server and its public address": SERVER["server with 0.5 CPU and 1 GB"] + HOURS * ADDRESS_HOUR,
        "its heartbeat": HEARTBEAT_MONTH,
        "its journal": million_seconds * store(JOURNAL_FOLLOWED),
        "both servers read each other's journal": million_seconds * store((0, journal_gets)),
        "manifests of 1,000 chats": million_seconds * store((0, 1000 * FOLLOW_HINTED)),
    }


def web_month(requests, environment_seconds=WEB_ENVIRONMENTS * SECONDS):
    """Dollars for a month of a Web Function with its alarms, but without S3. `requests` counts millions."""
    cpu_seconds = (requests * MILLION + environment_seconds) * WEB_CPU_MS / 1000
    memory = environment_seconds * WEB_MEMORY_GB * WEB_GB_SECOND
    return WEB_ALARM_METRICS * ALARM + requests * WEB_REQUESTS + cpu_seconds * WEB_CPU_SECOND + memory


def choices():
    """Loads: name, and dollars a month with functions, with a Web Function, and with a server."""
    appends = HOURS * 6 / MILLION
    yield (
        "an append every ten minutes",
        appends * quiet(RARE_APPEND),
        web_month(appends, appends * MILLION * WEB_IDLE_SECONDS) + appends * (store(RARE_APPEND[:2]) + SECRET_REQUESTS),
        SERVER_MONTH + appends * store(LONE),
    )

    polling = FOLLOW_IDLE * SECONDS / MILLION * STANDARD["get"]
    reads = 100 * SECONDS / WEB_LIVE_READ_SECONDS / MILLION
    yield (
        "100 followers of a quiet stream",
        100 * HOURS * follow_hour(FOLLOW_IDLE),
        web_month(reads) + reads * store(READ) + WEB_ENVIRONMENTS * polling,
        SERVER_MONTH + polling,
    )

    commands = 20 * SECONDS / MILLION
    yield (
        "20 commands a second on one stream",
        commands * (SALE_FUNCTIONS + 2 * LAMBDA_REQUESTS),
        web_month(2 * commands) + commands * SALE_TWO_PROCESSES,
        SERVER_MONTH + commands * SALE_ONE_PROCESS,
    )

    appends = 200 * SECONDS / MILLION
    yield (
        "200 appends a second to 500 streams",
        appends * function(FOREIGN),
        web_month(appends) + appends * store(FOREIGN),
        SERVER_MONTH + appends * BUSY_SERVER,
    )


def idle_tenants() -> list[list[str]]:
    """Dollars a month for the requests of idle tenants, and for the time of their functions."""
    get_time = GET_MS / 1000 * FUNCTION_SECOND * MILLION
    sweep_time = get_time / TENANTS_SWEPT_AT_ONCE
    reminder_time = (TENANT_REMINDER[1] * GET_MS + OTHER_MS) / 1000 * FUNCTION_SECOND * MILLION
    parts = {
        "sweeps": (SWEEPS_MONTH * TENANT_SWEEP_GETS, STANDARD["get"], sweep_time),
        "sweeps, in addition with a basin for each": (SWEEPS_MONTH * TENANT_BASIN_SWEEP_GETS, STANDARD["get"], sweep_time),
        "reminders of the delivery function": (HOURS * 4, stack(TENANT_REMINDER) - reminder_time, reminder_time),
        "checks of each server": (HOURS * 60 * TENANT_CHECK_GETS, STANDARD["get"], 0.0),
    }
    return [
        [name, *(f"{count * TENANTS / MILLION * price:.2f}" for price in (requests, time, requests + time))]
        for name, (count, requests, time) in parts.items()
    ]


def table(head, rows):
    lines = ["| " + " | ".join(row) + " |" for row in [head, *rows]]
    return "\n".join([lines[0], "|---" * len(head) + "|", *lines[1:]])


def number(value):
    return f"{value:g}"


def money(value):
    return f"{value:,.0f}" if value >= 100 else f"{value:.2f}"


def sum_table(items):
    """Dollars a month for each item, and their sum."""
    rows = {**items, "together": sum(items.values())}
    return table(["", "$ a month"], [[name, money(value)] for name, value in rows.items()])


def tables():
    yield "shop", sum_table(SHOP)

    loads = {
        "an order": QUIET_ORDER,
        "an order with its reaction": QUIET_ORDER_WITH_REACTION,
        "the same with its deadline": QUIET_ORDER_WITH_DEADLINE,
        "the same with its page": QUIET_ORDER_WITH_PAGE,
        "a single append every five minutes": RARE_APPEND,
    }
    yield "quiet", table(
        ["Load", "PUT, LIST", "GET", "SQS", "Invocations", "Secret", "$ per million"],
        [[name, *map(number, counts), money(quiet(counts))] for name, counts in loads.items()],
    )

    yield "subscriptions", table(
        ["Subscription and load", "PUT, LIST", "GET", "SQS", "Invocations", "$ per million appends"],
        [[name, *map(number, counts), money(stack(counts))] for name, counts in SUBSCRIPTIONS.items()],
    )

    yield "backlogs", table(
        ["1,000 waiting events", "PUT, LIST", "GET", "SQS", "Invocations", "$ per million events"],
        [[name, *map(number, counts), money(backlog(counts))] for name, counts in BACKLOGS.items()],
    )

    # src/service/usage/prices.rs has the same prices.
    yield "prices", table(
        ["", "S3 Standard", "S3 Express One Zone"],
        [
            ["PUT, COPY, POST, LIST, per million", f"${STANDARD['put']:.2f}", f"${EXPRESS['put']:.2f} (PUT)"],
            ["GET, per million", f"${STANDARD['get']:.2f}", f"${EXPRESS['get']:.2f}"],
            ["DELETE", "free", "free"],
            ["GB written / read", "free", f"${EXPRESS['gb_written']} / ${EXPRESS['gb_read']}"],
            ["GB stored for a month", f"${STANDARD['gb_month']}", f"${EXPRESS['gb_month']}"],
        ],
    )

    yield "operations", table(
        ["Operation", "PUT, LIST", "GET", "S3", "S3 and AWS Lambda"],
        [
            [name, *map(number, counts), money(store(counts)), money(function(counts))]
            for name, counts in OPERATIONS.items()
        ],
    )

    yield "express", table(
        ["Operation", "Bucket: PUT", "GET", "Express store: PUT", "GET", "S3"],
        [[name, *map(number, counts), money(express(counts))] for name, counts in EXPRESS_OPERATIONS.items()],
    )

    yield "commands", table(
        ["Command", "PUT, LIST", "GET", "S3", "S3 and AWS Lambda"],
        [
            [name, *map(number, counts), money(store(counts)), money(function(counts, invocations=COMMAND_HTTP_REQUESTS))]
            for name, counts in COMMANDS.items()
        ],
    )

    yield "orders", table(
        ["$ per million orders", "Until the last event", "First year"],
        [[name, *map(money, dollars)] for name, dollars in ORDERS.items()],
    )

    yield "lives", table(
        ["$ per million streams, for S3", "5 appends", "A chat of 200 appends"],
        [[name, *map(money, dollars)] for name, dollars in LIVES.items()],
    )

    yield "one-stream", table(
        ["Random appends a second", "PUT, LIST per append", "GET per append", "$ per million", "$ a month, all day", "One server, at most"],
        [
            [str(rate), f"{put:.1f}", f"{get:.1f}", money(dollars + LAMBDA_REQUESTS), *map(money, one_stream_month(rate))]
            for rate, (put, get, dollars) in ONE_STREAM.items()
        ],
    )

    yield "follow", table(
        ["Following a stream for a day", "GET a second", "S3"],
        [
            [name, str(gets), f"${gets * 86400 / MILLION * price:.3f}"]
            for name, gets, price in [
                ("standard stream with constant changes", FOLLOW_BUSY, STANDARD["get"]),
                ("standard stream without changes", FOLLOW_IDLE, STANDARD["get"]),
                ("express stream with constant changes", FOLLOW_EXPRESS, express((0, 0, 0, 1))),
                ("the same without an express store", FOLLOW_EXPRESS, STANDARD["get"]),
                ("express stream without changes", FOLLOW_EXPRESS_IDLE, EXPRESS["get"]),
                ("39 to 500 such streams in one process, together", FOLLOW_EXPRESS_IDLE_MAX, EXPRESS["get"]),
            ]
        ],
    )

    yield "tenants", table([f"$ a month for {TENANTS:,} tenants", "Requests", "Time of functions", "Together"], idle_tenants())

    yield "idle", sum_table(IDLE)

    yield "second-server", sum_table(second_server())

    yield "bills", table(
        ["$ a month", "Functions", "One server"],
        [[name, money(functions), money(server)] for name, functions, server in bills()],
    )


def sentences():
    """Figures that other files must contain: the file and the text."""
    request, behind_api = LAMBDA_REQUESTS / MILLION, (LAMBDA_REQUESTS + HTTP_API_REQUESTS) / MILLION
    yield "template.yaml", f"[HasHttpApi, requests * {behind_api:.7f}, requests * {request:.7f}]"
    yield "template.yaml", f"/ 1024000 * {LAMBDA_GB_SECOND:.10f}"
    yield "template.yaml", f"deliveries * {(LAMBDA_REQUESTS + 3 * QUEUE_REQUESTS) / MILLION:.7f}"
    yield "infra/COSTS.md", f"An HTTP API adds ${money(HTTP_API_REQUESTS)} per million requests"

    for name, *dollars in choices():
        yield "docs/operate/deploy-aws.md", f"| Added $ a month: {name} | {' | '.join(map(money, dollars))} |"
    yield "infra/web-function.yaml", f"requests * {WEB_REQUESTS / MILLION:.7f} + cpu_ms / 1000 * {WEB_CPU_SECOND:.10f}"
    yield "infra/web-function.yaml", f"/ 1024000 * {WEB_GB_SECOND:.10f}"
    yield "infra/COSTS.md", f"${money(WEB_REQUESTS)} per million requests, ${WEB_CPU_SECOND:.10f} for each second"
    yield "infra/COSTS.md", f"${WEB_GB_SECOND:.10f} for each GB-second"
    yield "infra/COSTS.md", f"Its alarms cost ${money(WEB_ALARM_METRICS * ALARM)} a month"
    yield "infra/COSTS.md", f"uses {WEB_MEMORY_GB} GB, and {WEB_CPU_MS} ms of processor time"
    yield "infra/COSTS.md", f"an idle one lives for {WEB_IDLE_SECONDS} s"

    listing = STATES_LISTS * STANDARD["put"] / MILLION
    tests = money(listing + STATES * STANDARD["get"] / MILLION)
    yield "infra/COSTS.md", f"For {STATES:,} states, that is {STATES_LISTS} LIST and {STATES:,} GET, or ${tests}"
    yield "infra/COSTS.md", f"only lists them, for ${listing:.4f}"
    yield "infra/COSTS.md", f"A command is {COMMAND_HTTP_REQUESTS} HTTP requests"

    backups = money(HOURS * 4 / MILLION * function(IDLE_BACKUP, memory_gb=1))
    yield "infra/COSTS.md", f"${money(2 * ALARM)} for two more metrics in alarms, and ${backups} for {HOURS * 4:,} invocations"
    yield "infra/COSTS.md", f"adds up to ${money(CUSTOM_METRIC)} a month"

    yield "infra/COSTS.md", f"costs ${money(SERVER_MONTH)} a month, together with its load balancer"
    yield "infra/COSTS.md", f"a PUT and a LIST every 10 s, or ${money(HEARTBEAT_MONTH)} a month"
    yield "infra/COSTS.md", f"A function costs ${money(86400 * FUNCTION_SECOND)} a day for each client"
    yield "infra/COSTS.md", f"the log costs ${money(LOG_LEAT * MILLION * LOG_GB / 1e9)} per million requests"
    yield "infra/COSTS.md", f"Subscriptions add ${money(IDLE_SUBSCRIPTIONS)} for two metrics"
    yield "infra/COSTS.md", f"that makes {QUIET_ORDERS_MONTH:,} orders a month"
    yield "infra/COSTS.md", f"they would cost at least ${HOURS * follow_hour(FOLLOW_IDLE):.0f} a month"
    asking = 86400 / PAGE_INTERVAL_SECONDS / MILLION * function(READ)
    yield "infra/COSTS.md", f"Every {PAGE_INTERVAL_SECONDS} seconds, that is ${asking:.3f} a day"
    yield "infra/COSTS.md", f"about {PAGE_INTERVAL_SECONDS * 1000 / (GET_MS + OTHER_MS) // 10 * 10:.0f} such clients"
    yield "infra/COSTS.md", f"adds ${money(4 * SECRET + 2 * ALARM + QUEUE_POLLS_MONTH / MILLION * QUEUE_REQUESTS)} for four secrets"
    yield "docs/reference/performance.md", f"| $ per million | {BUSY_SERVER} |"

    yield "README.md", f"about ${sum(SHOP.values()):.0f} a month, plus storage and your application"
    yield "README.md", f"about ${function(LONE):.0f} in quick succession, or ${quiet(RARE_APPEND):.0f} if they are five minutes apart"
    yield "README.md", f"${money(function(FOREIGN))} for Lambda and S3 together"
    yield "README.md", f"cost ${money(100 * HOURS * follow_hour(FOLLOW_IDLE))} a month"
    yield "README.md", f"${BUSY_SERVER}, plus ${SERVER_MONTH:.0f} a month for the server"
    yield "README.md", f"${money(sum(IDLE.values()))}, plus storage"
    yield "README.md", f"one PUT, which takes about {PUT_MS} ms"
    functions, server = one_stream_month(20)
    yield "README.md", f"| ${money(functions)} | at most ${money(server)} |"

    metrics = f"${money(FUNCTION_METRICS * CUSTOM_METRIC)} a month, and ${money(METRICS_LOG_MONTH)} for the log of each environment"
    yield "infra/COSTS.md", metrics

    appends, readers = cheaper_from()
    ordinal = {1: "first", 2: "second", 3: "third"}[readers]
    text = f"from the {ordinal} client that follows a stream all day, or from {appends} small appends a second"
    yield "infra/COSTS.md", text


def main():
    old = new = PAGE.read_text(encoding="utf-8")
    for name, text in tables():
        new, found = re.subn(rf"(<!-- {name} -->\n)(\|.*\n)*", lambda match: match[1] + text + "\n", new)
        if found != 1:
            sys.exit(f"{PAGE} has {found} places for the table `{name}`, instead of one")
    if "--check" not in sys.argv:
        PAGE.write_text(new, encoding="utf-8")
    elif new != old:
        sys.exit("the tables of infra/COSTS.md are out of date: run infra/costs.py")
    for page, text in sentences():
        if text not in " ".join((ROOT / page).read_text(encoding="utf-8").split()):
            sys.exit(f"{page} should say: {text}")


if __name__ == "__main__":
    main()
