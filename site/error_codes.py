"""Adds an entry for each error code of docs/reference/troubleshooting.md to the search index of the built site.

The search ranks any match in a title above all matches in a text, and splits a code such as `id_in_use` into common
words. So it would list dozens of sections before the table that explains the code. An entry has the code as its title,
shows the cause and the remedy, and leads to the section with that table.
"""

import json
import re
import sys
from collections.abc import Iterator
from pathlib import Path

from pages import PARSER, ROOT

PAGE = "docs/reference/troubleshooting"


def codes(section: str) -> Iterator[tuple[str, str]]:
    """Yields each code in the first column of a Markdown table, with its cause and remedy as HTML without links."""
    for names, cause, remedy in re.findall(r"<tr>" + r"\s*<td>(.*)</td>" * 3, PARSER.render(section)):
        for code in re.findall(r"<code>(\w+)</code>", names):
            yield code, re.sub(r"</?a\b[^>]*>", "", f"<p>{cause} {remedy}</p>")


def main(index_file: Path) -> None:
    index = json.loads(index_file.read_text())
    indexed = {item["title"]: item for item in index["items"] if item["location"].startswith(f"{PAGE}.html")}
    entries = [
        indexed[section.splitlines()[0]] | {"title": code, "text": text}
        for section in (ROOT / f"{PAGE}.md").read_text().split("\n## ")
        for code, text in codes(section)
    ]
    # Of two equally good matches, the search lists the earlier entry first.
    index["items"] = entries + index["items"]
    index_file.write_text(json.dumps(index, separators=(",", ":")))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
