"""Uses the client that openapi-python-client has generated."""

import os
import re
from pathlib import Path

from leat_client import AuthenticatedClient, models
from leat_client.api.basins import create_basin
from leat_client.api.durable_streams import append_at_path, create_stream_at_path, read_at_path
from leat_client.api.events import append_events, query_events, read_events
from leat_client.api.records import append, read
from leat_client.api.streams import create_stream, delete_stream, get_stream_config

BASIN = "python-basin"
STREAM = "concert"
DUE_AT = 4_000_000_000_000

client = AuthenticatedClient(os.environ["LEAT_URL"], os.environ["LEAT_TOKEN"], headers={"s2-basin": BASIN})


def check_completeness() -> None:
    """The generator leaves out what it does not understand, and still succeeds."""
    operations = re.findall(r"operationId: (\w+)", Path("docs/openapi.yaml").read_text())
    generated = {file.stem.replace("_", "") for file in Path("leat_client/api").glob("*/*.py")}
    missing = [name for name in operations if name.lower() not in generated]
    assert not missing, missing
    for file in Path("leat_client").rglob("*.py"):
        for name in re.findall(r"from \.+models\.(\w+) import", file.read_text()):
            assert Path(f"leat_client/models/{name}.py").exists(), name


def check_creation() -> None:
    create_basin.sync(client=client, body=models.CreateBasinBody(BASIN))
    forever = models.RetentionPolicyType0(infinite=models.InfiniteRetention())
    config = models.StreamConfig(retention_policy=forever)
    assert create_stream.sync(client=client, body=models.CreateStreamBody(STREAM, config)).name == STREAM
    assert get_stream_config.sync(STREAM, client=client).retention_policy == forever


def check_records() -> None:
    append.sync(STREAM, client=client, body=models.AppendInput([models.AppendInputRecordsItem(body="hello")]))
    assert read.sync(STREAM, client=client, seq_num=0).records[0].body == "hello"


def check_events() -> None:
    tags = ["seat:1", "guest:ann"]
    query = [models.EventQueryType0Item(tags=tags)]
    reads = models.QueryEventsBody(reads=[models.QueryEventsBodyReadsType0Item(query)])
    [before] = query_events.sync(STREAM, client=client, body=reads).pages
    assert before.events == []

    timer = models.EventAppendEventsItem("held", tags=tags, due_at=DUE_AT)
    body = models.EventAppend([timer], models.EventAppendConditionType0(query, before.head, before.history))
    appended = append_events.sync(STREAM, client=client, body=body)
    refusal = append_events.sync_detailed(STREAM, client=client, body=body)
    assert (refusal.status_code, refusal.parsed.position) == (412, appended.first)
    assert [event.due_at for event in read_events.sync(STREAM, client=client, tag=tags).events] == [DUE_AT]


def check_durable_stream() -> None:
    assert create_stream_at_path.sync_detailed("p", client=client).status_code == 201
    append_at_path.sync("p", client=client, body=[1, 2])
    assert read_at_path.sync("p", client=client).payload.read() == b"[1,2]"


check_completeness()
check_creation()
check_records()
check_events()
check_durable_stream()
assert delete_stream.sync_detailed(STREAM, client=client).status_code == 202
