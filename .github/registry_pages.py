#!/usr/bin/env python3
"""Turns the READMEs of the packages into pages of a registry: links become absolute, and the install needs no checkout.

Usage: registry_pages.py [URL] FOLDER

FOLDER is a copy of the repository, and URL is the address of its root, with a slash at the end.
Without a URL, the links stay relative, as the site needs them.
"""

import re
import sys
from pathlib import Path
from urllib.parse import urljoin

# Code is matched only to be skipped: `handlers[name](event)` is no link.
CODE_OR_TARGET = re.compile(r"^```.*?^```|`[^`]*`|(?<=\]\()(?P<target>[^)\s]+)", re.MULTILINE | re.DOTALL)
# The comment names the command that replaces the text after it, up to the end of the next block of code.
INSTALL = re.compile(r"^<!-- in a registry: (?P<command>[^\n]+) -->$.*?^```$", re.MULTILINE | re.DOTALL)


def with_absolute_links(text: str, page_url: str) -> str:
    return CODE_OR_TARGET.sub(lambda found: urljoin(page_url, found[0]) if found["target"] else found[0], text)


def main(folder: str, url: str | None = None) -> None:
    for page in Path(folder).glob("integrations/*/README.md"):
        text = INSTALL.sub(r"```sh\n\g<command>\n```", page.read_text("utf-8"))
        if url:
            text = with_absolute_links(text, url + page.relative_to(folder).as_posix())
        page.write_text(text, "utf-8")


if __name__ == "__main__":
    *url, folder = sys.argv[1:]
    main(folder, *url)
