"""Finds the source of a function, and the distribution of a module."""

import ast
import linecache
import re
import sys
from functools import cache, lru_cache
from importlib.metadata import distributions
from pathlib import Path
from types import CodeType
from typing import NamedTuple

CLIENT_PACKAGE = __name__.partition(".")[0]
# Finds `name` and `.attribute`, unless they are assigned.
NAME = re.compile(r"\.?\w+\b(?! [-+]?= )")
# Finds `log` in `log.append(…)`, and `self.counts` in `self.counts[key] += 1`.
FILLED = re.compile(r"[\w.]+(?=\.(?:add|append(?:left)?|clear|extend|insert|update)\()|(?<=  )[\w.]+(?=\[.*\] [-+]?= )")
# Finds `cache` in `cache.setdefault(…)`, `cache[key].append(…)` and `value = cache[key] = …`, which may also read it.
CACHED = re.compile(r"[\w.]+(?=\.(?:pop\w*|setdefault)\(|\[.*\]\.append\()|(?<== )[\w.]+(?=\[.*\] = )")


class Source(NamedTuple):
    text: str
    variables: list[str]
    attributes: set[str]
    read: set[str]
    filled: set[str]


@lru_cache(maxsize=4_096)
def source_of(code: CodeType, module: str) -> Source:
    codes = codes_in(code)
    names = {name for one in codes for name in one.co_names}.union(code.co_freevars)
    try:
        text = text_of(code, module)
    except Exception:  # noqa: BLE001 (there is no source, or it does not compile to the code that runs)
        return Source(ascii(bytecode_of(code)), sorted(names), names, names, set())
    targets = [
        target.split(".") for target in FILLED.findall(text) + CACHED.findall(text) if code.co_name != "__init__"
    ]
    filled = {target[-1] for target in targets if target[0] in names | {"self", "cls"}}
    assigned = {name for name in names if re.search(rf"(?s)\b(global|nonlocal) .*\n +{name} [-+*|]?= ", text)}
    mentioned, read = set(NAME.findall(text)), set(NAME.findall(FILLED.sub("_", text)))
    # Python renames what begins with two underscores.
    variables = [name for name in sorted(names - assigned) if name in mentioned or "__" in name]
    attributes = {name for name in names if f".{name}" in (read if name in filled else mentioned) or "__" in name}
    return Source(text, variables, attributes, read, filled)


def text_of(code: CodeType, module: str) -> str:
    """The functions that begin on the line of this one, without comments and layout, and which of them it is."""
    linecache.checkcache(code.co_filename)
    lines = linecache.getlines(code.co_filename, getattr(sys.modules.get(module), "__dict__", None))
    codes, functions = parse("".join(lines))
    neighbours = [one for one in codes if (one.co_firstlineno, one.co_name) == (code.co_firstlineno, code.co_name)]
    texts = [str(neighbours.index(code)), *map(ast.unparse, functions[code.co_firstlineno])]
    nodes = (node for function in functions[code.co_firstlineno] for node in ast.walk(function))
    quoting = [node.value for node in nodes if isinstance(node, ast.Constant) and re.search("['\"]", str(node.value))]
    # Releases of Python choose different quotes around a string. Those within it count.
    return "\n".join(texts).replace('"', "'") + ascii(quoting)


@lru_cache(maxsize=16)
def parse(file: str) -> tuple[list[CodeType], dict[int, list[ast.AST]]]:
    """All code in a file, and its functions by their first line."""
    tree = ast.parse(file)
    functions: dict[int, list[ast.AST]] = {}
    for node in ast.walk(tree):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda):
            first = next(iter(getattr(node, "decorator_list", [])), node)
            functions.setdefault(first.lineno, []).append(node)
    return codes_in(compile(tree, "", "exec", dont_inherit=True)), functions


def codes_in(code: CodeType) -> list[CodeType]:
    return [code, *(inner for one in code.co_consts if isinstance(one, CodeType) for inner in codes_in(one))]


def bytecode_of(code: object) -> object:
    if isinstance(code, CodeType):
        return code.co_code, code.co_exceptiontable, code.co_names, code.co_varnames, *map(bytecode_of, code.co_consts)
    return sorted(code, key=repr) if isinstance(code, frozenset) else code


@cache
def distribution_of(module: str) -> str:
    """Its name, "python" for the standard library and this client, or "" if no installer has written the module."""
    package = module.partition(".")[0]
    path = Path(getattr(sys.modules.get(module), "__file__", None) or "")
    is_elsewhere = path.suffix == ".py" and not path.is_relative_to(Path(ast.__file__).parent)
    if package == CLIENT_PACKAGE or (package in sys.stdlib_module_names and not is_elsewhere):
        return "python"
    for folder in path.parents:
        for name, record in records_in(folder):
            if f"\n{path.relative_to(folder).with_suffix('').as_posix()}." in record:
                return name
    return package if {"site-packages", "dist-packages"}.intersection(path.parts) else ""


@cache
def records_in(folder: Path) -> list[tuple[str, str]]:
    """Each distribution in a folder, with the list of its files."""
    return [(one.name, f"\n{one.read_text('RECORD')}") for one in distributions(path=[str(folder)])]
