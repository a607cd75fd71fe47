#!/usr/bin/env python3
"""Compares the Rust items that the documentation shows with those of the last release. Hidden items promise nothing.

    public_api.py check     fails if a released item is missing or has changed, or if a new type could not grow
    public_api.py freeze    replaces tests/compatibility/api/released by the items of this commit

A listing has one fact on each line. An item with several paths is described under one of them, and each other path has
a `use` line. The crate is listed with the paths of the release, so an item may move if its old
path remains. That includes the items of `leat_events` that `leat` offers, too.
A fact that names a type without a documented path is left out.

A line `exhaustive` names all variants, fields or required trait items where a further one would break programs.
The values of constants are not compared, nor whether the future of an `async fn` is `Send`.

The file `exceptions` beside the listing has the accepted differences, with their reasons.
"""

import argparse
import json
import os
import subprocess
import sys
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
LISTINGS = ROOT / "tests/compatibility/api"
# Programs cannot name these traits on the stable toolchain.
UNSTABLE_TRAITS = {"Freeze", "UnsafeUnpin", "StructuralPartialEq", "TrivialClone"}
# Stands for a type that programs cannot use. Rustdoc shows a few impls with such types.
PRIVATE = "(private)"
KEYWORDS = {"module": "mod", "function": "fn", "constant": "const", "type_alias": "type"}
# The fields of rustdoc's JSON whose numbers are ids of items.
ID_FIELDS = {"id", "items", "impls", "implementations", "fields", "variants", "tuple"}

Json = Any


def tagged(value: Json) -> tuple[str, Json]:
    """The variant and the content of an enum in rustdoc's JSON."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def enclosed(start: str, parts: Iterable[str], end: str) -> str:
    """A list with commas, or nothing if it is empty."""
    text = ", ".join(parts)
    return f"{start}{text}{end}" if text else ""


def is_hidden(item: Json) -> bool:
    """Whether the item itself has `#[doc(hidden)]`. Without hidden modules, rustdoc would drop re-exports, too."""
    return {"other": "#[doc(hidden)]"} in item["attrs"]


def with_other_ids(value: Json, new_id: Callable[[int], int], field: str = "") -> Json:
    if isinstance(value, dict):
        return {name: with_other_ids(inner, new_id, name) for name, inner in value.items()}
    if isinstance(value, list):
        return [with_other_ids(inner, new_id, field) for inner in value]
    return new_id(value) if isinstance(value, int) and field in ID_FIELDS else value


def merged(server: Json, client: Json) -> Json:
    """The document of the server, as if it defined the items of the client, too. Those get negative ids."""
    client_ids = {
        (origin["kind"], *origin["path"]): ~int(key)
        for key, origin in client["paths"].items()
        if origin["crate_id"] == 0
    }
    shared = {int(key): client_ids.get((origin["kind"], *origin["path"])) for key, origin in server["paths"].items()}
    index = with_other_ids(server["index"], lambda item_id: shared.get(item_id) or item_id)
    index |= {~int(key): with_other_ids(item, lambda item_id: ~item_id) for key, item in client["index"].items()}
    paths = server["paths"] | {~int(key): origin for key, origin in client["paths"].items()}
    return {"root": server["root"], "index": index, "paths": paths}


class Crate:
    """The items in rustdoc's JSON, and their public paths."""

    def __init__(self, document: Json) -> None:
        self.items: dict[int, Json] = {int(key): item for key, item in document["index"].items()}
        self.origins: dict[int, Json] = {int(key): origin for key, origin in document["paths"].items()}
        self.paths: dict[int, list[str]] = defaultdict(list)
        self.add_paths("", [document["root"]])

    def is_local(self, item_id: int) -> bool:
        return bool((self.origins.get(item_id) or self.items.get(item_id, {})).get("crate_id", 0) == 0)

    def kind(self, item_id: int) -> str:
        return tagged(self.items[item_id]["inner"])[0] if item_id in self.items else "foreign"

    def add_paths(self, prefix: str, modules: list[int]) -> None:
        for name, item_id in self.exports(modules[-1]):
            self.paths[item_id].append(prefix + name)
            if self.kind(item_id) == "module" and item_id not in modules:
                self.add_paths(f"{prefix}{name}::", [*modules, item_id])

    def exports(self, parent: int) -> set[tuple[str, int]]:
        """The names in a module or an enum. An item hides one of the same name and kind that a glob imports."""
        _, content = tagged(self.items[parent]["inner"])
        named: set[tuple[str, int]] = set()
        globbed: set[tuple[str, int]] = set()
        for item_id in content.get("items", content.get("variants")):
            kind, inner = tagged(self.items[item_id]["inner"])
            if is_hidden(self.items[item_id]):
                continue
            if kind == "use" and inner["is_glob"]:
                globbed |= self.exports(inner["id"]) if inner["id"] in self.items else set()
            elif kind == "use":
                named.add((inner["name"], inner["id"]))
            elif kind != "impl" and not (kind == "module" and inner["is_stripped"]):
                named.add((self.items[item_id]["name"], item_id))
        taken = {(name, self.kind(item_id)) for name, item_id in named}
        return named | {(name, item_id) for name, item_id in globbed if (name, self.kind(item_id)) not in taken}


class Syntax:
    """Writes types and signatures as text."""

    def __init__(self, crate: Crate, released: set[str]) -> None:
        self.crate = crate
        # Keyword and name of each item in the listing of a release.
        self.released = released
        # Local items that were named so far.
        self.named: set[int] = set()

    def keyword(self, item_id: int) -> str:
        kind = self.crate.kind(item_id)
        return KEYWORDS.get(kind, kind)

    def name(self, item_id: int) -> str:
        if not self.crate.is_local(item_id):
            # The modules in which other crates define their items are private, and change.
            first, *inner, last = self.crate.origins[item_id]["path"]
            if first in ("core", "alloc", "std"):
                return f"{inner[0]}::{last}" if last in ("Error", "Result") and inner[0] != "result" else str(last)
            return f"{first.removesuffix('_core')}::{last}"
        if item_id not in self.crate.items or not self.crate.paths.get(item_id):
            return PRIVATE
        self.named.add(item_id)
        names = sorted(self.crate.paths[item_id], key=lambda path: (path.count("::"), path))
        return next((name for name in names if f"{self.keyword(item_id)} {name}" in self.released), names[0])

    def path(self, path: Json) -> str:
        return self.name(path["id"]) + self.arguments(path["args"])

    def arguments(self, arguments: Json) -> str:
        if arguments is None:
            return ""
        kind, inner = tagged(arguments)
        if kind == "parenthesized":
            return self.call(inner["inputs"], inner["output"])
        parts = [self.term(argument) for argument in inner["args"]]
        for constraint in inner["constraints"]:
            kind, binding = tagged(constraint["binding"])
            value = f" = {self.term(binding)}" if kind == "equality" else f": {self.bounds(binding)}"
            parts.append(constraint["name"] + value)
        return enclosed("<", parts, ">")

    def term(self, term: Json) -> str:
        kind, inner = tagged(term)
        return self.type(inner) if kind == "type" else str(inner if kind == "lifetime" else inner["expr"])

    def call(self, inputs: list[Json], output: Json) -> str:
        return f"({', '.join(map(self.type, inputs))})" + (f" -> {self.type(output)}" if output else "")

    def bounds(self, bounds: list[Json]) -> str:
        parts = []
        for kind, inner in map(tagged, bounds):
            if kind == "trait_bound":
                parts.append(("?" if inner["modifier"] == "maybe" else "") + self.path(inner["trait"]))
            elif kind == "use":
                parts.append(f"use<{', '.join(tagged(captured)[1] for captured in inner)}>")
            else:
                parts.append(inner)
        return " + ".join(sorted(parts))

    def type(self, value: Json) -> str:
        kind, inner = tagged(value)
        match kind:
            case "resolved_path":
                return self.path(inner)
            case "generic" | "primitive":
                return str(inner)
            case "tuple":
                return f"({', '.join(map(self.type, inner))})"
            case "slice":
                return f"[{self.type(inner)}]"
            case "array":
                return f"[{self.type(inner['type'])}; {inner['len']}]"
            case "borrowed_ref":
                lifetime = f"{inner['lifetime']} " if inner["lifetime"] else ""
                return f"&{lifetime}{'mut ' if inner['is_mutable'] else ''}{self.type(inner['type'])}"
            case "impl_trait":
                return f"impl {self.bounds(inner)}"
            case "dyn_trait":
                traits = sorted(self.path(bound["trait"]) for bound in inner["traits"])
                return "dyn " + " + ".join(filter(None, [*traits, inner["lifetime"]]))
            case "function_pointer":
                return "fn" + self.signature(inner["sig"])
            case "qualified_path":
                return f"{self.type(inner['self_type'])}::{inner['name']}{self.arguments(inner['args'])}"
        raise ValueError(f"rustdoc has written a type of the unknown kind `{kind}`: add it to `Syntax.type`")

    def signature(self, signature: Json) -> str:
        """Names of parameters are left out, except that a method is marked."""
        inputs = [("self: " if name == "self" else "") + self.type(value) for name, value in signature["inputs"]]
        return f"({', '.join(inputs)})" + (f" -> {self.type(signature['output'])}" if signature["output"] else "")

    def generics(self, generics: Json) -> str:
        """The parameters, and all bounds in one form, wherever the source has them."""
        parameters, bounds = [], []
        for parameter in generics["params"]:
            name, (kind, inner) = parameter["name"], tagged(parameter["kind"])
            if kind == "lifetime":
                parameters.append(name)
                bounds += [f"{name}: {longer}" for longer in inner["outlives"]]
            elif kind == "const":
                parameters.append(f"const {name}: {self.type(inner['type'])}")
            elif not inner["is_synthetic"]:
                parameters.append(name + (f" = {self.type(inner['default'])}" if inner["default"] else ""))
                bounds += [f"{name}: {self.bounds([bound])}" for bound in inner["bounds"]]
        for kind, inner in map(tagged, generics["where_predicates"]):
            if kind == "lifetime_predicate":
                bounds += [f"{inner['lifetime']}: {longer}" for longer in inner["outlives"]]
            else:
                bounds += [f"{self.type(inner['type'])}: {self.bounds([bound])}" for bound in inner["bounds"]]
        return enclosed(" for<", parameters, ">") + enclosed(" where ", sorted(bounds), "")


class Listing(Syntax):
    """Writes the lines of all items that a program can reach."""

    def lines(self) -> set[str]:
        lines: set[str] = set()
        for item_id, paths in self.crate.paths.items():
            name = self.name(item_id)
            if self.crate.kind(item_id) == "module":
                lines.update(f"mod {path}" for path in paths)
            else:
                lines.update(f"use {path} = {name}" for path in paths if path != name)
        described: set[int] = set()
        while remaining := self.named - described:
            described |= remaining
            for item_id in remaining:
                lines.update(self.item(self.name(item_id), self.crate.items[item_id]))
        return {line for line in lines if PRIVATE not in line}

    def item(self, name: str, item: Json, context: str = "") -> Iterator[str]:
        """`context` has the generics of the `impl` block around the item."""
        kind, inner = tagged(item["inner"])
        generics = (self.generics(inner["generics"]) if "generics" in inner else "") + context
        match kind:
            case "function":
                marks = "".join(f" {mark}" for mark in ("async", "unsafe") if inner["header"][f"is_{mark}"])
                yield f"fn {name} {self.signature(inner['sig'])}{marks}{generics}"
                if inner["header"]["is_const"]:
                    yield f"const-fn {name}"
            case "constant" | "assoc_const" | "static":
                yield f"{'static' if kind == 'static' else 'const'} {name} : {self.type(inner['type'])}{context}"
            case "type_alias" | "assoc_type":
                value = f" = {self.type(inner['type'])}" if inner["type"] else ""
                bounds = f" : {self.bounds(inner['bounds'])}" if inner.get("bounds") else ""
                yield f"type {name}{bounds}{value}{generics}"
            case "struct":
                yield f"struct {name}{generics}"
                yield from self.fields(name, item)
            case "enum":
                yield f"enum {name}{generics}"
                yield from self.variants(name, item)
            case "trait":
                yield f"trait {name} : {self.bounds(inner['bounds'])}".removesuffix(" : ") + generics
                yield from self.trait_items(name, inner)
            case _:
                yield f"{self.keyword(item['id'])} {name}"
        for impl_id in inner.get("impls", inner.get("implementations", [])):
            yield from self.impl(self.crate.items[impl_id]["inner"]["impl"])

    def fields(self, name: str, item: Json) -> Iterator[str]:
        """The public fields of a struct or a variant."""
        shape, inner = tagged(tagged(item["inner"])[1]["kind"])
        ids = inner if shape == "tuple" else inner["fields"] if inner else []
        fields = [self.crate.items[field] for field in ids if field is not None]
        fields = [field for field in fields if not is_hidden(field)]
        for field in fields:
            yield f"field {name}.{field['name']} : {self.type(field['inner']['struct_field'])}"
        has_private = len(fields) < len(ids) or (isinstance(inner, dict) and inner["has_stripped_fields"])
        if not has_private and "non_exhaustive" not in item["attrs"]:
            names = ", ".join(sorted(field["name"] for field in fields))
            body = f"({names})" if shape == "tuple" else f"{{{names}}}"
            yield f"exhaustive {name} {'unit' if inner is None else body}"

    def variants(self, name: str, item: Json) -> Iterator[str]:
        variants = [self.crate.items[variant] for variant in item["inner"]["enum"]["variants"]]
        for variant in variants:
            if "non_exhaustive" in variant["attrs"]:
                yield f"variant {name}::{variant['name']}"
            yield from self.fields(f"{name}::{variant['name']}", variant)
        if "non_exhaustive" not in item["attrs"]:
            yield f"exhaustive {name} {' | '.join(sorted(variant['name'] for variant in variants))}"

    def trait_items(self, name: str, trait: Json) -> Iterator[str]:
        required = []
        for member in (self.crate.items[member] for member in trait["items"]):
            yield from self.item(f"{name}::{member['name']}", member)
            kind, inner = tagged(member["inner"])
            if not inner[{"function": "has_body", "assoc_const": "value", "assoc_type": "type"}[kind]]:
                required.append(member["name"])
        yield f"exhaustive {name} {{{', '.join(sorted(required))}}}"
        if trait["is_dyn_compatible"]:
            yield f"dyn {name}"

    def impl(self, impl: Json) -> Iterator[str]:
        if impl["blanket_impl"] or impl["is_negative"]:
            return
        owner, generics = self.type(impl["for"]), self.generics(impl["generics"])
        members = [self.crate.items[member] for member in impl["items"] if member in self.crate.items]
        if impl["trait"] is None:
            for member in members:
                if not is_hidden(member):
                    yield from self.item(f"{owner}::{member['name']}", member, generics)
        elif (trait := self.path(impl["trait"])) not in UNSTABLE_TRAITS:
            yield f"impl {owner}{generics} : {trait}"
            for member in members:
                if "assoc_type" in member["inner"]:
                    yield from self.item(f"{owner}::{member['name']}", member, f" in {trait}")


def format_listing(lines: set[str]) -> str:
    """Joins the lines in the order of their items, with all traits of a type on one line."""
    traits = defaultdict(list)
    for line in sorted(lines):
        if line.startswith("impl "):
            owner, _, trait = line.partition(" : ")
            traits[owner].append(trait)
    joined = [f"{owner} : {' | '.join(names)}" for owner, names in traits.items()]
    joined += [line for line in lines if not line.startswith("impl ")]
    return "".join(f"{line}\n" for line in sorted(joined, key=lambda line: (line.split()[1], line)))


def parse_listing(text: str) -> set[str]:
    """Reads the lines without comments, with one trait on each."""
    lines: set[str] = set()
    for line in text.splitlines():
        if line.startswith("impl "):
            owner, _, traits = line.partition(" : ")
            lines.update(f"{owner} : {trait}" for trait in traits.split(" | "))
        elif line and not line.startswith("#"):
            lines.add(line)
    return lines


def subject(line: str) -> str:
    """The keyword and the name of the item that a line describes."""
    return " ".join(line.split()[:2])


def differences(crate: Crate, released: set[str]) -> set[str]:
    """A line with `-` for each released fact that the crate lacks, and with `+` for each new type that cannot grow."""
    subjects = set(map(subject, released))
    current = Listing(crate, subjects).lines()
    types = {line.split()[1] for line in current if line.startswith(("struct ", "enum "))}
    exhaustive = {f"exhaustive {name}" for name in types} & set(map(subject, current))
    return {f"- {line}" for line in released - current} | {f"+ {line}" for line in exhaustive - subjects}


def check(crate: Crate, listings: Path) -> bool:
    """Prints each difference from the release. Returns whether all of them are exceptions."""
    released = parse_listing((listings / "released").read_text())
    exceptions = parse_listing((listings / "exceptions").read_text())
    found = differences(crate, released)
    print(f"{len(released)} facts, {len(found - exceptions)} differences, {len(found & exceptions)} exceptions")
    for line in sorted(found - exceptions):
        print(line)
    for line in sorted(exceptions - found):
        print(f"remove this line from {listings / 'exceptions'}, because it is no difference: {line}")
    return found == exceptions


def run_rustdoc() -> Json:
    """Documents both libraries, and returns their items."""
    folder = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "doc"
    outputs = [folder / "leat.json", folder / "leat_events.json"]
    for output in outputs:
        output.unlink(missing_ok=True)
    subprocess.run([ROOT / ".ci/rustdoc", "json"], check=True)
    server, client = (json.loads(output.read_bytes()) for output in outputs)
    return merged(server, client)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--json", type=Path, help="read this output of rustdoc instead of running it")
    parser.add_argument("--listings", type=Path, default=LISTINGS, help="folder with the listing and its exceptions")
    parser.add_argument("command", choices=["check", "freeze"])
    arguments = parser.parse_args()
    crate = Crate(json.loads(arguments.json.read_bytes()) if arguments.json else run_rustdoc())
    if arguments.command == "freeze":
        (arguments.listings / "released").write_text(format_listing(Listing(crate, set()).lines()))
    elif not check(crate, arguments.listings):
        sys.exit("The public items break a rule. See 'The public items of a release' in tests/README.md.")


if __name__ == "__main__":
    main()
