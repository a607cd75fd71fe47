"""Copies Markdown as GitHub reads it into the dialect of the generator."""

import os
import re
import shutil
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import quote, unquote, urlsplit

from markdown_it import MarkdownIt
from markdown_it.token import Token
from mdformat.plugins import PARSER_EXTENSIONS
from mdformat.renderer import MDRenderer

ROOT = Path(__file__).resolve().parent.parent
IMAGES = {".jpg", ".png", ".svg"}
# On the site, a link to one of these files leads to the reference that is generated from it.
REFERENCES = {
    ROOT / "integrations/typescript/src/index.ts": "reference/typescript/README.md",
    ROOT / "integrations/python/leat_events/__init__.py": "reference/python/README.md",
    ROOT / "docs/openapi.yaml": "reference/http/README.md",
}
# The settings of a page, by the first prefix that it has. Tags are the filters of the search.
SETTINGS = {
    "source/": "{search: {exclude: true}, hide: [navigation, toc]}",
    "reference/http/schemas/": "search: {exclude: true}",
    "reference/http/": "tags: [HTTP]",
    "reference/python/": "tags: [Python]",
    "reference/typescript/": "tags: [TypeScript]",
    "docs/design/": "tags: [Design]",
    "": "tags: [Manual]",
}
# The blocks of a sample in two languages. GitHub shows only one `<details>` of a name at a time.
PAIR = [
    '<details name="{name}" open><summary>TypeScript</summary>',
    "ts",
    '</details><details name="{name}"><summary>Python</summary>',
    "python",
    "</details>",
]
PARSER = MarkdownIt("commonmark").enable("table")
DIALECT = {
    "parser_extension": [PARSER_EXTENSIONS["tables"], PARSER_EXTENSIONS["mkdocs"]],
    "mdformat": {"number": True, "compact_tables": True},
}


class Pages:
    """The input folder of the generator. A file that is added brings along all files that it links to."""

    def __init__(self, work: Path) -> None:
        self.work = work
        self.added: set[Path] = set()
        self.errors: list[str] = []

    def name(self, file: Path) -> str:
        """Returns the path of a file within the folder."""
        if file.is_relative_to(self.work):
            return str(file.relative_to(self.work))
        # The generator leaves out names that begin with a dot.
        name = "/".join(part.lstrip(".") for part in file.relative_to(ROOT).parts)
        return name if file.suffix in {".md", *IMAGES} else f"source/{name}.md"

    def add(self, file: Path) -> Path:
        """Returns the copy of the file."""
        copy = self.work / "pages" / self.name(file)
        if file not in self.added:
            self.added.add(file)
            copy.parent.mkdir(parents=True, exist_ok=True)
            if copy.suffix == ".md":
                text = self._convert(file) if file.suffix == ".md" else source_page(file)
                copy.write_text(front_matter(self.name(file)) + text)
            else:
                shutil.copy(file, copy)
        return copy

    def _convert(self, page: Path) -> str:
        blocks = PARSER.parse(page.read_text())
        for block in blocks:
            # The generator loses items of a list in which only some have blank lines around them.
            block.hidden = False
            if block.info == "mermaid":
                block.content += '%%{init: {"flowchart": {"wrappingWidth": 320}}}%%\n'
            for token in [block, *(block.children or [])]:
                if token.type == "code_inline" and "|" in token.content:
                    # In a table, the generator would show the backslash that escapes the bar.
                    token.type = "html_inline"
                    token.content = f"<code>{character_references(token.content)}</code>"
                for attribute in token.attrs.keys() & {"href", "src"}:
                    token.attrs[attribute] = self._follow(page, str(token.attrs[attribute]))
                if token.type.startswith("html"):
                    for image in re.findall(r'<img [^>]*src="([^"]+)"', token.content):
                        self._follow(page, image)
        if any(block.info == "mermaid" for block in blocks):
            # Without this copy, the theme would load Mermaid from another host.
            up = "../" * self.name(page).count("/")
            blocks.append(verbatim(f'<script src="{up}mermaid.tiny.js"></script>'))
        text: str = MDRenderer().render(list(self._with_tabs(page, blocks)), DIALECT, {})
        return text

    def _with_tabs(self, page: Path, blocks: list[Token]) -> Iterator[Token]:
        """Makes two tabs of each `PAIR`, and reports the samples that would show both languages at once on GitHub."""
        rest = [block for block in blocks if not re.fullmatch(r"\s*<!--[^>]*-->\s*", block.content)]
        names: set[str] = set()
        while rest:
            name = pair_name(rest[: len(PAIR)])
            if name and name not in names:
                names.add(name)
                _, typescript, _, python, _, *rest = rest
                yield from [verbatim("/// tab | TypeScript\n    new: true"), typescript, verbatim("///")]
                yield from [verbatim("/// tab | Python"), python, verbatim("///")]
                continue
            lacks_markup = [block.info for block in rest[:2]] == ["ts", "python"]
            block = rest.pop(0)
            has_wrong_markup = block.type == "html_block" and "<summary>TypeScript" in block.content
            if block.map and (lacks_markup or has_wrong_markup):
                self.errors.append(
                    f"{self.name(page)}:{block.map[0] + 1}: put TypeScript and Python into two <details> with a name "
                    'that is unique on the page, as "The site" in tests/README.md shows'
                )
            yield block

    def _follow(self, page: Path, link: str) -> str:
        """Adds the target of a link, and returns the link to its copy. The generator checks the anchor."""
        url = urlsplit(link)
        if url.scheme or not url.path:
            return link
        file = target(page, url.path)
        if file in REFERENCES:
            file = self.work / REFERENCES[file]
        elif not file.is_file() or not file.is_relative_to(ROOT):
            self.errors.append(f"{self.name(page)}: {link} is no file of the repository, or folder with a README")
            return link
        path = os.path.relpath(self.add(file), self.add(page).parent)
        return url._replace(path=quote(path)).geturl()


def target(page: Path, path: str) -> Path:
    file = Path(os.path.normpath(page.parent / unquote(path)))
    return file / "README.md" if file.is_dir() else file


def pair_name(blocks: list[Token]) -> str | None:
    """Returns the name of the pair that these blocks form, if they have exactly the markup of `PAIR`."""
    name = re.search(r'<details name="([^"]+)"', blocks[0].content)
    outline = [block.info or re.sub(r"\n *", "", block.content.strip()) for block in blocks]
    return name[1] if name and outline == [part.format(name=name[1]) for part in PAIR] else None


def character_references(text: str) -> str:
    return re.sub(r"[^a-zA-Z0-9 ]", lambda character: f"&#{ord(character[0])};", text)


def front_matter(name: str) -> str:
    settings = next(settings for prefix, settings in SETTINGS.items() if name.startswith(prefix))
    return f"---\n{settings}\n---\n"


def verbatim(text: str) -> Token:
    return Token("html_block", "", 0, content=text)


def source_page(file: Path) -> str:
    fence = "`" * 10
    language = {".mjs": "js", "": "text"}.get(file.suffix, file.suffix[1:])
    return f"# `{file.relative_to(ROOT)}`\n\n{fence}{language}\n{file.read_text().rstrip()}\n{fence}\n"
