"""Keeps the tag of a command out of the events and decisions of others.

Programs copy `event.tags` into new events and queries, and may have tags that begin with `command:` themselves. So an
event names the client's tag in its metadata. Reads remove that mark, and remember the tag. An erasure removes
the mark, too, so only the order of its tags tells which one an erased event has from its command.
"""

from collections import OrderedDict
from collections.abc import Sequence
from dataclasses import replace

from ..common.runtime import GUARD
from ..common.types import Event

COMMAND_PREFIX = "command:"
# The tag of a command without an id.
NO_COMMAND = COMMAND_PREFIX
MARK = "client-tag"
INPUT_HASH = "client-input-hash"
# The metadata of a command, which reads hide.
COMMAND_KEYS = (MARK, INPUT_HASH)
REMEMBERED_TAGS_MAX = 10_000

# All clients share these, because a program can copy tags from one stream to another. The oldest comes first.
# Each value is the very string that the events of that command have.
remembered = OrderedDict[str, str]()
# The last tags of events that have lost their metadata. They can be the user's, so only these very strings count.
presumed = OrderedDict[str, str]()


def with_command_tag(event: Event, tag: str) -> Event:
    """Adds the tag of a command after those of the user."""
    has_no_command = event.metadata.get(MARK) == NO_COMMAND and NO_COMMAND in event.tags[-1:]
    own = event.tags[:-1] if has_no_command else event.tags
    return replace(event, tags=[*own, tag], metadata={**event.metadata, MARK: tag})


def with_clear_last_tag(event: Event) -> Event:
    """Keeps the user's last tag from passing for that of a command once the event is erased."""
    return with_command_tag(event, NO_COMMAND) if ends_like_command(event.tags) else event


def ends_like_command(tags: Sequence[str]) -> bool:
    return bool(tags) and tags[-1].startswith(COMMAND_PREFIX)


def note_presumed_tag(tags: list[str]) -> None:
    """Takes the tags of an event that lacks the metadata of its writer."""
    if ends_like_command(tags):
        tags[-1] = remember(presumed, tags[-1])


def unmarked(metadata: dict[str, str], tags: list[str]) -> dict[str, str]:
    """Takes the mark out of the metadata of an event that Leat has sent.

    Any writer can set the mark, so it counts only for tags of commands.
    """
    tag = metadata.get(MARK, "")
    if not tag.startswith(COMMAND_PREFIX) or tag not in tags:
        return metadata
    index = -1 if tags[-1] == tag else tags.index(tag)
    tags[index] = remember(remembered, tag)
    return {name: value for name, value in metadata.items() if name not in COMMAND_KEYS}


def remember(memory: OrderedDict[str, str], tag: str) -> str:
    with GUARD:
        kept = memory.setdefault(tag, tag)
        memory.move_to_end(tag)
        if len(memory) > REMEMBERED_TAGS_MAX:
            memory.popitem(last=False)
    return kept


def is_of_command(tag: str) -> bool:
    return tag in remembered or presumed.get(tag) is tag


def is_from_event(tag: str) -> bool:
    """Whether the program has taken the tag of a command from an event, rather than built it from the id."""
    return remembered.get(tag) is tag or presumed.get(tag) is tag
