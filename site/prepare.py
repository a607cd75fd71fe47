"""Writes the pages and the configuration for the generator, with docs/README.md as the menu."""

import json
import os
import re
import sys
import tomllib
from collections.abc import Iterable, Iterator
from pathlib import Path

import yaml
from pages import REFERENCES, ROOT, Pages, target

CONTENTS = ROOT / "docs/README.md"

Entry = dict[str, "str | list[Entry]"]
"""A label of the menu, with its page or its further entries."""


class Menu:
    """Makes the entries of the menu, in which each page stands once."""

    def __init__(self, pages: Pages) -> None:
        self.pages = pages
        self.listed: set[Path] = set()

    def entry(self, page: Path, label: str = "") -> Entry:
        self.listed.add(page)
        self.pages.add(page)
        return {re.sub(r"[`\\]", "", label or title(page)): self.pages.name(page)}

    def entries(self, pages: Iterable[Path]) -> list[Entry]:
        return [self.entry(page) for page in pages if page not in self.listed]

    def linked(self, text: str) -> list[Entry]:
        """Returns the entries for the links in a part of the table of contents."""
        return [
            self.entry(page, label[0].upper() + label[1:])
            for label, page in links(CONTENTS, text)
            if page not in self.listed
        ]

    def manual(self) -> list[Entry]:
        """Returns the first pages, and a section for each heading of the table of contents."""
        introduction, *parts = CONTENTS.read_text().split("\n## ")
        first = [self.entry(ROOT / "README.md", "Introduction"), self.entry(CONTENTS, "Contents")]
        sections: list[Entry] = [{part.splitlines()[0]: self.linked(part)} for part in parts]
        # The introduction comes last, so that the pages of its reading paths stay in the sections of their folders.
        return [{"Start": first + self.linked(introduction)}, *sections]

    def reference(self, index: Path) -> Entry:
        """Returns an index with the pages that it lists."""
        entries = [self.entry(index, "Overview")]
        for label, page in links(index, index.read_text()):
            if page.is_relative_to(index.parent) and page not in self.listed:
                entries.append(self.reference(page) if page.name == "README.md" else self.entry(page, label))
        return {title(index): entries}


def links(page: Path, text: str) -> Iterator[tuple[str, Path]]:
    """Yields the text and the target of each link to a whole page."""
    for label, path in re.findall(r"\[([^]]+)\]\(([^):#]+\.md)\)", text):
        if target(page, path).is_file():
            yield label, target(page, path)


def title(page: Path) -> str:
    heading = re.search(r"^# (.+)", page.read_text(), re.MULTILINE)
    return heading[1].replace("\\", "") if heading else page.stem


def shops_first(page: Path) -> tuple[bool, Path]:
    return not page.parent.name.startswith("shop"), page


def names(entry: Entry) -> list[str]:
    [content] = entry.values()
    return [content] if isinstance(content, str) else [name for inner in content for name in names(inner)]


def main(work: Path, url: str) -> None:
    pages = Pages(work)
    menu = Menu(pages)
    design: Entry = {"Design": menu.entries([ROOT / "ARCHITECTURE.md", *sorted(ROOT.glob("docs/design/*.md"))])}
    examples: Entry = {"Examples": menu.entries(sorted(ROOT.glob("examples/*/README.md"), key=shops_first))}
    manual = menu.manual()
    unlisted = sorted(set(ROOT.glob("docs/**/*.md")) - menu.listed)
    references = [menu.reference(work / index) for index in REFERENCES.values()]
    others = [*sorted(ROOT.glob("*.md")), *sorted(page for page in pages.added if page.suffix == ".md")]
    project: Entry = {"Project": menu.entries(others)}

    config = yaml.safe_load((ROOT / "site/zensical.yml").read_text())
    config["site_url"] = url
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["package"]["version"]
    config["site_name"] = f"Leat {version}"
    config["nav"] = [{"Manual": manual}, examples, {"Reference": references}, design, project]
    if repository := os.environ.get("GITHUB_REPOSITORY"):
        config["nav"].append({"GitHub": f"https://github.com/{repository}"})
    sections = {label: names(entry) for entry in [*manual, examples, *references] for label in entry}
    config["plugins"]["llmstxt"]["sections"] = sections | {"Optional": names(design) + names(project)}
    (work / "mkdocs.yml").write_text(json.dumps(config, indent=2))

    errors = pages.errors + [f"docs/README.md: no link leads to {page.relative_to(ROOT)}" for page in unlisted]
    if errors:
        sys.exit("\n".join(errors))


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2])
