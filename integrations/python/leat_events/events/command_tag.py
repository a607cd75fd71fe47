"""Keeps the tag of a command out of the events and decisions of others.

Programs copy `event.tags` into new events and queries, and may have tags that begin with `command:` themselves. So an
event names the client's tag in its metadata. Reads remove that mark, and remember the tag.
"""

from collections import OrderedDict
from dataclasses import replace

from ..common.runtime import GUARD
from ..common.types import Event

COMMAND_PREFIX = "command:"
MARK = "client-tag"
INPUT_HASH = "client-input-hash"
# The metadata of a command, which reads hide.
COMMAND_KEYS = (MARK, INPUT_HASH)
REMEMBERED_TAGS_MAX = 10_000

# All clients share these, because a program can copy tags from one stream to another. The oldest comes first.
# Each value is the very string that the events of that command have.
remembered = OrderedDict[str, str]()


def with_command_tag(event: Event, tag: str) -> Event:
    """Adds the tag of a command after those of the user."""
    return replace(event, tags=[*event.tags, tag], metadata={**event.metadata, MARK: tag})


def unmarked(metadata: dict[str, str], tags: list[str]) -> dict[str, str]:
    """Takes the mark out of the metadata of an event that Leat has sent.

    Any writer can set the mark, so it counts only for tags of commands.
    """
    tag = metadata.get(MARK, "")
    if not tag.startswith(COMMAND_PREFIX) or tag not in tags:
        return metadata
    with GUARD:
        tags[tags.index(tag)] = remembered.setdefault(tag, tag)
        remembered.move_to_end(tag)
        if len(remembered) > REMEMBERED_TAGS_MAX:
            remembered.popitem(last=False)
    return {name: value for name, value in metadata.items() if name not in COMMAND_KEYS}


def is_of_command(tag: str) -> bool:
    return tag in remembered


def is_from_event(tag: str) -> bool:
    """Whether the program has taken the tag of a command from an event, rather than built it from the id."""
    return remembered.get(tag) is tag
