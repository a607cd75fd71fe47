"""Writes a page for each public item of the Python client into a folder. mkdocstrings fills in the pages."""

import re
import sys
import textwrap
from pathlib import Path
from typing import Any

import griffe

CLIENT = Path(__file__).resolve().parent.parent / "integrations/python"
# Programs import the items of these modules from `leat_events` itself, or not at all.
INNER = {"async_stream", "errors", "stream", "transport"}


class ExamplesAsCode(griffe.Extension):  # type: ignore[misc, unused-ignore]
    """Marks the indented lines after "Example:" as Python. mkdocstrings loads this class."""

    def on_instance(self, *, obj: Any, **_: Any) -> None:
        if obj.docstring:
            obj.docstring.value = re.sub(
                r"^Example:((?:\n+    .*)+)",
                lambda example: f"```python{textwrap.dedent(example[1])}\n```",
                obj.docstring.value,
                flags=re.MULTILINE,
            )


def write_module(module: Any, folder: Path) -> None:
    folder.mkdir(parents=True)
    index = [f"# {module.path}", summary(module), "", "| Name | Description |", "|-|-|"]
    for name, item in sorted(module.members.items()):
        if item.is_public and not item.is_module:
            # The kind keeps `View` and `view` apart where file names ignore case.
            page = f"{item.kind.value}-{name}.md"
            (folder / page).write_text(f"::: {item.path}\n")
            index.append(f"| [`{name}`]({page}) | {summary(item)} |")
    (folder / "README.md").write_text("\n".join(index))


def summary(item: Any) -> str:
    text: str = item.docstring.value if item.docstring else ""
    return text.split("\n\n")[0].replace("\n", " ").replace("|", "\\|")


def main(folder: Path) -> None:
    index = ["# Python reference", "| Module | Description |", "|-|-|"]
    files = sorted(CLIENT.glob("leat_events/[!_]*.py"))
    submodules = [f"leat_events.{file.stem}" for file in files if file.stem not in INNER]
    for name in ["leat_events", *submodules, "leat_events_pytest"]:
        module = griffe.load(name, search_paths=[CLIENT])
        write_module(module, folder / name)
        index.append(f"| [`{name}`]({name}/README.md) | {summary(module)} |")
    (folder / "README.md").write_text("\n".join(index))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
