"""Hashes functions and classes, with the code and values that they name."""

import logging
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Iterable, Iterator, MutableMapping, MutableSequence, MutableSet
from contextlib import suppress
from functools import lru_cache
from hashlib import blake2b
from inspect import unwrap
from itertools import chain
from types import CodeType, FunctionType, MappingProxyType, ModuleType, SimpleNamespace
from typing import Any, get_type_hints

from .deferred import annotations_of, imported
from .library_values import content_of, definer_of, role_of
from .sources import distribution_of, source_of

SCALARS = frozenset([type(None), type(...), bool, int, float, complex, str, bytes, range])
COLLECTIONS = (dict, list, set, deque, defaultdict, Counter, OrderedDict, tuple, frozenset, MappingProxyType)
MODULES_OF_VALUES = frozenset(["datetime", "decimal", "fractions", "operator", "uuid", "zoneinfo"])
# In these attributes, libraries keep what the program gives them: wrapped functions, annotations and fields.
PARTS = frozenset(
    """__qualname__ __wrapped__ __func__ __self__ func args keywords fget fset dispatcher register registry pattern
    flags template _value_ __origin__ __args__ __metadata__ __value__ __supertype__ _type annotation default
    default_factory init compare eq validation_alias serialization_alias exclude validate_default discriminator
    union_mode coerce_numbers_to_str metadata converter hashed_code""".split()  # noqa: SIM905
)
DECLARATIONS = """__dataclass_fields__ __dataclass_params__ __pydantic_fields__ __pydantic_decorators__
    __pydantic_config__ __private_attributes__ _member_map_ __attrs_attrs__ __struct_defaults__
    __struct_encode_fields__""".split()  # noqa: SIM905
# With these, code can call a function whose name it computes, such as `f"on_{event.type}"`.
LOOKUPS = frozenset(["getattr", "methodcaller", "vars", "__dict__"])
# A larger collection counts as it was at its first use, because each call would pay for its elements.
ELEMENTS_MAX = 1_000


def fingerprint(values: Iterable[Any], model: tuple[str, str] | None = None) -> str:
    """The program is all code outside of installed distributions, and the distributions that define these values.

    `model` is the name and the query of the model that they belong to.
    """
    roots = list(values)
    program = {""}
    for root in filter(callable, roots):
        with suppress(Exception):
            program.add(distribution_of(getattr(root, "func", root).__module__))
    walk = Walk(frozenset(program - {"python", "pydantic"}), is_whole=False)
    digest = walk.digest(roots)
    if model and walk.opaque:
        first = first_opaque_objects(model, digest)
        for index, value in enumerate(walk.opaque):
            if first.setdefault(index, value) is not value:
                warn_about_opaque(model[0], type(value).__qualname__)
    return digest


@lru_cache(maxsize=256)
def first_opaque_objects(model: tuple[str, str], digest: str) -> dict[int, object]:
    """A place for the objects without visible content that the first such model had."""
    return {}


@lru_cache(maxsize=256)
def warn_about_opaque(name: str, class_name: str) -> None:
    fact = f"Two models {name!r} share a state, but use different {class_name} objects, which cannot be compared"
    logging.getLogger("leat_events").warning("%s. If those change the result, give the models different names", fact)


def digest_of(parts: Iterable[str]) -> str:
    return blake2b("\n".join(parts).encode(errors="backslashreplace"), digest_size=12).hexdigest()


class Walk:
    """Each call visits the attributes that the code names. Whole classes are visited once, by a walk of their own."""

    def __init__(self, program: frozenset[str], *, is_whole: bool) -> None:
        self._program = program
        self._is_whole = is_whole
        # This also keeps the values alive, so that no other one gets their id.
        self._visited: dict[int, tuple[int, object]] = {}
        # For each object, class and module of the program: its attributes, and the names of the visited ones.
        self._holders: list[tuple[Any, set[str]]] = []
        self._attributes = {"__call__", "_value_"}
        self._filled: set[str] = set()
        self.opaque: list[object] = []
        """The objects of libraries that hide some of their content, and are no known tools."""

    def digest(self, values: list[Any]) -> str:
        parts = []
        while values:
            # The list grows during the loop.
            for value in values:
                kind = type(value)
                try:
                    if kind in SCALARS or kind.__module__ in MODULES_OF_VALUES:
                        parts.append(hex(value) if kind is int else repr(value))
                    elif id(value) in self._visited:
                        parts.append(f"same as {self._visited[id(value)][0]}")
                    else:
                        self._visited[id(value)] = len(self._visited), value
                        values += self._parts_of(value, kind)
                except Exception:  # noqa: BLE001 (a value that cannot be inspected must not stop a model)
                    parts.append("unknown")
            values = list(self._named_attributes())
        return digest_of(parts)

    def _parts_of(self, value: Any, kind: type) -> Iterator[object]:
        yield (value if issubclass(kind, type) else kind).__qualname__
        if issubclass(kind, COLLECTIONS):
            yield from self._parts_of_collection(value)
        if kind in COLLECTIONS and kind is not defaultdict:
            return
        if self._is_own(value):
            yield from self._parts_of_function(value) if kind is FunctionType else self._parts_of_class(value)
        elif kind is ModuleType and distribution_of(value.__name__) not in self._program:
            yield value.__name__
        elif kind in (ModuleType, SimpleNamespace) or self._is_own(kind):
            slots = (name for base in kind.__mro__ for name in vars(base).get("__slots__", ()))
            found = getattr(value, "__dict__", None) or {name: getattr(value, name, None) for name in slots}
            self._holders.append((found, set()))
            yield from [kind, value.__getnewargs__()] if issubclass(kind, (int, float, str)) else [kind]
            # A class of an extension, such as a decorator of wrapt, can name a module that does not exist.
            yield from [value.__wrapped__] if "__wrapped__" in parts_in(kind) else []
            if self._extends_library_value(kind):
                yield from self._content_of(value)
        elif issubclass(kind, type):
            # A shared library can define a part of an event.
            fields = fields_of(value) if distribution_of(value.__module__) not in ("python", "pydantic") else {}
            for name, field in fields.items():
                yield from (name, getattr(field, "type", None), field)
        else:
            yield from self._parts_of_library_object(value, kind)

    def _extends_library_value(self, kind: Any) -> bool:
        if kind is SimpleNamespace or issubclass(kind, (*COLLECTIONS, int, float, str)) or fields_of(kind):
            return False
        return role_of(kind) == "value" and not self._is_own(definer_of("__eq__", kind))

    def _content_of(self, value: Any) -> list[object]:
        if not self._is_whole and hasattr(type(value), "__array__") and getattr(value, "size", 0) > ELEMENTS_MAX:
            return [self._digest_once(value)]
        content = content_of(value)
        if not content.is_whole:
            self.opaque.append(value)
        return content.parts

    def _parts_of_collection(self, collection: Any) -> Iterator[object]:
        is_large = len(collection) > ELEMENTS_MAX
        is_deferred = is_large and not self._is_whole
        parts = [len(collection), self._digest_once(collection)] if is_deferred else elements_of(collection)
        yield from parts
        # Code can return or compare a record as a whole. The walk of a large collection does not know what code names.
        for part in parts:
            self._attributes.update(fields_of(type(part)), getattr(part, "__dict__", ()) if is_large else ())

    def _parts_of_function(self, function: FunctionType) -> Iterator[object]:
        source = source_of(function.__code__, function.__globals__.get("__name__"))
        self._attributes |= source.attributes | (source.read & LOOKUPS)
        self._filled |= source.filled
        yield from (source.text, function.__defaults__, function.__kwdefaults__)
        for name in source.variables:
            value = value_of(name, function)
            # Code that uses a record without a dot, as in `price == FREE`, depends on all its fields.
            if type(value) not in SCALARS and f"{name}." not in source.text:
                self._attributes.update(fields_of(type(value)))
            yield self._before_filling(value, is_read=name in source.read) if name in source.filled else value

    def _parts_of_class(self, kind: type) -> list[object]:
        if not self._is_whole:
            self._holders.append((vars(kind), set()))
            # Python calls special methods although no code names them.
            special = [one for name, one in vars(kind).items() if name[-1] == "_" and type(one) is FunctionType]
            return [self._digest_once(kind), *filter(self._is_own, [*special, *kind.__bases__])]
        hints = annotations_of(kind)
        with suppress(Exception):
            hints = {name: hint for name, hint in get_type_hints(kind, include_extras=True).items() if name in hints}
        # The members that Python and libraries add have names that end with an underscore.
        members = [pair for pair in sorted(vars(kind).items()) if pair[0][-1] != "_" or self._is_own(unwrap(pair[1]))]
        return [type(kind), kind.__bases__, hints, members, *(getattr(kind, name, None) for name in DECLARATIONS)]

    def _parts_of_library_object(self, value: Any, kind: type) -> Iterator[object]:
        names = parts_in(kind).union(PARTS.intersection(vars(value)) if kind.__dictoffset__ else ())
        for name in sorted(names):
            yield getattr(value, name, None)
        # A wrapper holds what it calls, such as the instance of a `singledispatchmethod`.
        held = [value_of(name, value) for name in value.__code__.co_freevars] if kind is FunctionType else []
        # From Python 3.14 on, that wrapper is an object.
        if kind.__qualname__ == "_singledispatchmethod_get":
            held = [value._cls, value._obj]
        yield from (one for one in held if self._is_own(one) or self._is_own(type(one)))
        if "__wrapped__" not in names:
            yield from (one for one in held if type(one) in SCALARS or type(one).__module__ in MODULES_OF_VALUES)
        if "default" in names:
            self._attributes.update(fields_of(type(value.default)))
        if role_of(kind) != "tool" and not issubclass(kind, COLLECTIONS) and not hasattr(kind, "__get__"):
            yield from self._content_of(value)

    def _named_attributes(self) -> Iterator[object]:
        for found, done in self._holders:
            with suppress(Exception):
                names = (self._attributes | self._filled) & found.keys()
                if self._attributes & LOOKUPS:
                    names |= {name for name, value in list(found.items()) if self._is_own(unwrap(value))}
                for name in sorted(names - done):
                    done.add(name)
                    is_read = name in self._attributes
                    yield name
                    value = imported(found[name])
                    yield self._before_filling(value, is_read=is_read) if name in self._filled else value

    def _before_filling(self, value: object, *, is_read: bool) -> object:
        """A collection that the code fills is a cache, or a log if the code does not read it."""
        if not issubclass(type(value), MutableMapping | MutableSequence | MutableSet):
            return value
        content = self._digest_once(value) if is_read and not self._is_whole else None
        return (type(value), content) if self._is_own(type(value)) else content

    def _digest_once(self, value: object) -> object:
        memory = memory_for(id(value), self._program)
        if not memory:
            memory += [Walk(self._program, is_whole=True).digest([value]), value]
        return memory[0]

    def _is_own(self, value: Any) -> bool:
        """Whether a value is a class or function that the program has written."""
        if type(value) is not FunctionType:
            return issubclass(type(value), type) and distribution_of(value.__module__) in self._program
        module = value.__globals__.get("__name__", "")
        return not is_generated(value.__code__, module) and distribution_of(module) in self._program


def is_generated(code: CodeType, module: str) -> bool:
    """Whether Python has written a function: for a dataclass, a named tuple, or from 3.14 on for annotations."""
    is_of_record = code.co_qualname.startswith("__create_fn__") or module.startswith("namedtuple_")
    return is_of_record or code.co_name == "__annotate__"


@lru_cache(maxsize=4_096)
def memory_for(identity: int, program: frozenset[str]) -> list[object]:
    """A place for the digest of the value with this id, and for the value, so that no other one gets the id."""
    return []


def elements_of(collection: Any) -> list[Any]:
    if isinstance(collection, dict | MappingProxyType):
        collection = chain.from_iterable(list(collection.items()))
    elements = sorted(collection, key=repr) if isinstance(collection, set | frozenset) else list(collection)
    return [ascii(elements)] if SCALARS.issuperset(map(type, elements)) else [len(elements), *elements]


@lru_cache(maxsize=1_024)
def parts_in(kind: type) -> frozenset[str]:
    # Pydantic keeps aliases, limits and validators in dataclasses. Their field `cls_ref` contains an address.
    fields = fields_of(kind) if kind.__module__.startswith(("pydantic", "annotated_types")) else ()
    return PARTS.intersection(dir(kind)).union(fields) - {"cls_ref"}


def fields_of(kind: type) -> dict[str, Any]:
    return getattr(kind, "__dataclass_fields__", None) or getattr(kind, "__pydantic_fields__", {})


def value_of(name: str, function: FunctionType) -> object:
    if function.__closure__ and name in function.__code__.co_freevars:
        # A variable can have no value yet.
        with suppress(ValueError):
            return function.__closure__[function.__code__.co_freevars.index(name)].cell_contents
    return imported(function.__globals__.get(name))
