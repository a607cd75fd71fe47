"""Which edits of a program make its models fold again, in each layout."""

import compileall
import importlib
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from unittest import TestCase, skipIf
from unittest.mock import patch
from uuid import uuid4

import leat_events
from leat_events.common.code_hash import fingerprint
from leat_events.common.sources import distribution_of

FOLDS_AGAIN, DOES_NOT = "folds again", "does not"

# Each program defines `apply`, and perhaps the class `Data` of its events. The edit changes `$` from 1 to 2.
# What precedes `---` is its module `rules`.
EDITS = [
    # Functions
    (FOLDS_AGAIN, "def apply(total, event): return total + $"),
    (FOLDS_AGAIN, "def apply(total, event, fee=$): return total + fee"),
    (FOLDS_AGAIN, "apply = (lambda fee: lambda total, event: total + fee)($)"),
    (FOLDS_AGAIN, "apply = [None, lambda total, _: total + 1, lambda total, _: total - 1][$]"),
    (FOLDS_AGAIN, "def even(n): return odd(n - 1)\ndef odd(n): return n == $ or even(n)\napply = lambda n, _: even(n)"),
    (FOLDS_AGAIN, "def add(total): return total + $\n---\napply = lambda total, _: rules.add(total)"),
    (FOLDS_AGAIN, "def insert(db): db.execute('$')\n---\ndef apply(db, event): rules.insert(db)"),
    (FOLDS_AGAIN, "a = Space(b=Space(add=lambda: $))\n---\ndef apply(db, event): rules.a.b.add()"),
    (FOLDS_AGAIN, "def on_a(): return $\n---\napply = lambda _, event: getattr(rules, f'on_{event.type}')()"),
    (FOLDS_AGAIN, "apply = functools.partial(lambda fee, total, event: total + fee, $)"),
    (FOLDS_AGAIN, "@functools.cache\ndef fee(): return $\napply = lambda total, _: total + fee()"),
    (FOLDS_AGAIN, "@library.traced\ndef apply(total, event): return total + $"),
    (
        FOLDS_AGAIN,
        "def twice(f): return functools.wraps(f)(lambda *all: f(*all) * $)\n@twice\ndef apply(n, _): return n",
    ),
    (FOLDS_AGAIN, "@functools.singledispatch\ndef apply(n, _): ...\n@apply.register\ndef _(n: int, _): return $"),
    (FOLDS_AGAIN, "rounded = [None, math.floor, math.ceil][$]\napply = lambda total, _: rounded(total)"),
    (FOLDS_AGAIN, "def a(): ...\nclass B: ...\nc = $\napply = lambda total, _: [a, B, math, c]"),
    (
        FOLDS_AGAIN,
        (
            "class R:\n    @functools.singledispatchmethod\n    def on(self, n, _): ...\n"
            "    @on.register\n    def _(self, n: int, _): return $\n"
            "    @on.register\n    def _(self, n: str, _): ...\napply = R().on"
        ),
    ),
    (
        FOLDS_AGAIN,
        (
            "class R:\n    @functools.singledispatchmethod\n    def on(self, n, _): return self.fee\n"
            "R1 = R()\nR1.fee = $\napply = R1.on"
        ),
    ),
    (DOES_NOT, "def apply(total, event):\n    # Comment $\n    return total"),
    (DOES_NOT, "def other(): return $\napply = lambda total, event: total"),
    (DOES_NOT, "def add(total): return total\ndef other(): return $\n---\napply = lambda n, _: rules.add(n)"),
    (DOES_NOT, "event = data = $\napply = lambda total, event: f'{event.data[\"a\"]:>{total}}'"),
    # Values
    (FOLDS_AGAIN, "FEE = Decimal($)\napply = lambda total, _: total + FEE"),
    (FOLDS_AGAIN, "fee_of = {'a': $}.get\napply = lambda total, event: total + fee_of(event.type)"),
    (FOLDS_AGAIN, "FEES = [0] * 5_000 + [$]\napply = lambda total, _: FEES[total]"),
    (FOLDS_AGAIN, "WORD = re.compile('a' * 300 + '$')\napply = lambda _, event: WORD.match(event.type)"),
    (FOLDS_AGAIN, "FEES = {'a': $}\ndef apply(total, event):\n    FEES[event.type] = 0\n    return FEES['a']"),
    (FOLDS_AGAIN, "KEYS = {'a': $}\ndef apply(counts, event): counts[KEYS[event.type]] = 1"),
    (FOLDS_AGAIN, "fees = [$]\ndef apply(wallet, event): wallet.fees.append(fees[0])"),
    (FOLDS_AGAIN, "class Cents(int): ...\nFEE = Cents($)\napply = lambda total, _: total + FEE"),
    (FOLDS_AGAIN, "class Fee(NamedTuple):\n    cents: int\nFEE = Fee($)\napply = lambda n, _: n + FEE.cents"),
    (FOLDS_AGAIN, "class Fee(Enum):\n    LOW = $\nFEE = Fee.LOW\napply = lambda total, _: total + FEE.value"),
    (FOLDS_AGAIN, "@dataclass\nclass Price:\n    n: int\nFREE = Price($)\napply = lambda price, _: price == FREE"),
    (FOLDS_AGAIN, "@dataclass\nclass Plan:\n    n: int\nPLANS = {'a': Plan($)}\napply = lambda _, e: PLANS[e.type]"),
    (FOLDS_AGAIN, "@dataclass(frozen=True)\nclass P:\n    n: int\nFREE = {P($)}\napply = lambda p, _: p in FREE"),
    (FOLDS_AGAIN, "PLANS = [Space(fee=$)] + [Space(fee=0)] * 1_000\napply = lambda n, _: PLANS[n].fee"),
    (FOLDS_AGAIN, "import collections\nFEES = collections.defaultdict(lambda: $)\napply = lambda n, _: FEES[n]"),
    (FOLDS_AGAIN, "import string\nSQL = string.Template('$')\napply = lambda db, _: db.execute(SQL.substitute())"),
    (DOES_NOT, "KINDS = {'a', 'b', 'c', 'd'}\napply = lambda _, event: event.type in KINDS & {'a', 'b', 'c'}"),
    (DOES_NOT, "log = [$]\ndef apply(total, event): log.append(event)"),
    (DOES_NOT, "counts = {'requests': $}\ndef apply(total, event): counts['events'] += 1"),
    (DOES_NOT, "seen = {$}\ndef apply(total, event):\n    global seen\n    seen |= {event.type}"),
    (DOES_NOT, "calls = $\ndef apply(total, event):\n    global calls\n    calls += 1\n    print(calls)"),
    (DOES_NOT, "@dataclass\nclass S:\n    fee: int\n    pid: int\nS1 = S(0, $)\napply = lambda n, _: n + S1.fee"),
    # Objects of libraries
    (FOLDS_AGAIN, "import calendar\nV = calendar.Calendar($)\napply = lambda: V"),
    (FOLDS_AGAIN, "V = library.Period($)\napply = lambda: V"),
    (FOLDS_AGAIN, "V = {'a': [library.Period({$, 'b', 'c'})]}\napply = lambda: V"),
    (FOLDS_AGAIN, "V = library.Rule($)\napply = lambda: V"),
    (FOLDS_AGAIN, "V = library.adder($)\napply = lambda: V"),
    (FOLDS_AGAIN, "class Term(library.Period): ...\nV = Term($)\napply = lambda: V"),
    (FOLDS_AGAIN, "import pathlib\nV = pathlib.Path('$')\napply = lambda: V"),
    (FOLDS_AGAIN, "import ipaddress\nV = ipaddress.ip_network('10.$.0.0/16')\napply = lambda: V"),
    (FOLDS_AGAIN, "import array\nV = array.array('i', [$])\napply = lambda: V"),
    (FOLDS_AGAIN, "import collections\nV = collections.ChainMap({'a': $})\napply = lambda: V"),
    (FOLDS_AGAIN, "V = bytearray($)\napply = lambda: V"),
    (FOLDS_AGAIN, "V = {$: 0}.keys()\napply = lambda: V"),
    (DOES_NOT, "V = library.Period(1)\nV.days\napply = lambda: V"),
    (DOES_NOT, "V = library.Logger($)\napply = lambda: V"),
    (DOES_NOT, "from os import environ\nV = environ\napply = lambda: V"),
    (DOES_NOT, "from random import random\nV = random\napply = lambda: V"),
    (DOES_NOT, "import itertools\nV = itertools.count($)\napply = lambda: V"),
    (DOES_NOT, "import queue\nV = queue.Queue($)\napply = lambda: V"),
    (DOES_NOT, "import collections\nlog = collections.UserList([$])\ndef apply(total, event): log.append(event)"),
    # Classes
    (FOLDS_AGAIN, "class Base:\n    def __add__(self, other): return $\nclass Data(Base): ..."),
    (FOLDS_AGAIN, "FEE = $\n@dataclass\nclass Data:\n    cents: int = FEE"),
    (FOLDS_AGAIN, "@dataclass(slots=True)\nclass Data:\n    all: list = field(default_factory=lambda: [$])"),
    (FOLDS_AGAIN, "@dataclass\nclass Data:\n    all: 'list[Line]'\n@dataclass\nclass Line:\n    cents: int = $"),
    (FOLDS_AGAIN, "@dataclass(frozen=True)\nclass P:\n    n: int\n@dataclass\nclass Data:\n    price: P = P($)"),
    (FOLDS_AGAIN, "class Rules:\n    __fee = $\n    def apply(self, n, _): return self.__fee\napply = Rules().apply"),
    (
        FOLDS_AGAIN,
        "class Fee:\n    def __radd__(self, n): return self.n\nF = Fee()\nF.n = $\napply = lambda n, _: n + F",
    ),
    (FOLDS_AGAIN, "import msgspec\nclass Data(msgspec.Struct):\n    cents: int = $"),
    (FOLDS_AGAIN, "class Data(BaseModel):\n    cents: int = $"),
    (FOLDS_AGAIN, "class Data(BaseModel):\n    cents: int = Field(gt=$)"),
    (FOLDS_AGAIN, "@dataclass\nclass P:\n    n: int = $\nT = event_type('p', P)\napply = lambda _, e: T.decode(e)"),
    (FOLDS_AGAIN, "class Data(BaseModel):\n    cents: [None, int, float][$]"),
    (FOLDS_AGAIN, "class Data(BaseModel):\n    cents: int = Field(validation_alias=AliasChoices('cents', 'c$'))"),
    (FOLDS_AGAIN, "class Data(BaseModel):\n    model_config = {'str_max_length': $}"),
    (FOLDS_AGAIN, "Cents = Annotated[int, BeforeValidator(lambda n: n * $)]\nclass Data(BaseModel):\n    n: Cents"),
    (FOLDS_AGAIN, "class Line(BaseModel):\n    n: int = $\nclass Data(BaseModel):\n    all: list[Line] | None"),
    (FOLDS_AGAIN, "class Data(BaseModel):\n    n: int\n    @field_validator('n')\n    def fix(cls, n): return n * $"),
    (FOLDS_AGAIN, "class Data(BaseModel):\n    n1: int\n    n2: int\n    fix = field_validator('n$')(lambda n: 0)"),
    (FOLDS_AGAIN, "class Data:\n    cents = property(None, lambda self, n: n * $)"),
    (FOLDS_AGAIN, "@dataclass\nclass Data:\n    cents: int = field(default=0, init=$ == 1)"),
    (FOLDS_AGAIN, "@dataclass\nclass Data:\n    cents: int = field(compare=$ == 1)"),
    (FOLDS_AGAIN, "@dataclass(eq=$ == 1)\nclass Data:\n    cents: int"),
    (FOLDS_AGAIN, "import pydantic\n@pydantic.dataclasses.dataclass(config={'str_to_lower': $ == 1})\nclass Data: ..."),
    (FOLDS_AGAIN, "class Data(BaseModel):\n    cents: int = Field('1', validate_default=$ == 1)"),
    (FOLDS_AGAIN, "class Data(BaseModel):\n    cents: int = Field(serialization_alias='c$')"),
    (FOLDS_AGAIN, "class Data(BaseModel):\n    cents: int = Field(exclude=$ == 1)"),
    (FOLDS_AGAIN, "class Data(BaseModel):\n    n: int | str = Field(union_mode=['', 'smart', 'left_to_right'][$])"),
    (DOES_NOT, "class Data(BaseModel):\n    '''Comment $'''\n    n: int = Field(description='$')\n    next: 'Data'"),
    (
        DOES_NOT,
        "class Data(BaseModel):\n    n: int\n    @model_validator(mode='after')\n    def fix(self): return self",
    ),
    # Libraries, of which the edit installs another release
    (FOLDS_AGAIN, "@dataclass\nclass Data:\n    address: library.Address"),
    (DOES_NOT, "apply = lambda total, _: library.fee(total) + library.RELEASE"),
    (DOES_NOT, "from library import fee\nclass Data(library.Base): ...\napply = lambda total, _: fee(total)"),
    (DOES_NOT, "import space.tracing\napply = lambda total, _: space.tracing.span().key"),
    (DOES_NOT, "from space import tracing\nSPAN = tracing.span()\napply = lambda total, _: SPAN.key"),
    (DOES_NOT, "log = logging.getLogger(__name__)\nlog.setLevel($)\napply = lambda total, _: log.info(log.level)"),
]
IMPORTS = """
import functools, logging, math, re
from dataclasses import dataclass, field
from decimal import Decimal
from enum import Enum
from types import SimpleNamespace as Space
from typing import Annotated, NamedTuple
from pydantic import AliasChoices, BaseModel, BeforeValidator, Field, field_validator, model_validator
from leat_events import event_type
import library
apply = Data = None
"""
LIBRARIES = {
    "library/__init__.py": """
import dataclasses, functools
RELEASE = $
def fee(total): return $
def traced(function): return functools.wraps(function)(lambda *all: function(*all))
class Base:
    def check(self): return $
def adder(fee): return lambda total: total + fee
class Period:
    def __init__(self, months): self._months = months
    def __eq__(self, other): return self._months == other._months
    @functools.cached_property
    def days(self): return $
class Logger(Period):
    def debug(self): ...
class Rule:
    def __init__(self, days): self._days = days
    def __str__(self): return f"every {self._days} days"
@dataclasses.dataclass
class Address:
    line_$: str = ""
""",
    "space/tracing.py": "import os\nKEY = os.urandom(8)\nclass span:\n    def __init__(self): self.key = KEY",
}
MAIN = f"""
import importlib
from leat_events.common.code_hash import fingerprint
for row in range({len(EDITS)}):
    program = importlib.import_module(f"program_{{row}}")
    print(fingerprint([program.apply, program.Data]))
"""


def write(folder, files, number=1):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text.replace("$", str(number)))


def install(folder, name, files, number=1):
    record = "".join(f"{file},,\n" for file in files)
    metadata = {f"{name}-$.dist-info/METADATA": f"Name: {name}\n", f"{name}-$.dist-info/RECORD": record}
    write(folder, files | metadata, number)


def programs(number):
    files = {"main.py": MAIN}
    for row, (_, text) in enumerate(EDITS):
        rules, _, program = text.rpartition("---\n")
        files[f"rules_{row}.py"] = IMPORTS + rules
        # The edit also moves all lines.
        files[f"program_{row}.py"] = "\n" * number + f"{IMPORTS}import rules_{row} as rules\n{program}"
    return files


def link_packages(folder):
    """Puts the client and the installed packages into a folder, as `pip install -t` does."""
    found = [Path(leat_events.__file__).parent]
    found += [entry for path in sys.path if path.endswith("-packages") for entry in Path(path).glob("*")]
    for entry in found:
        if entry.name != "__pycache__" and not (folder / entry.name).exists():
            (folder / entry.name).symlink_to(entry)


class FolderCase(TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))


class Edits(FolderCase):
    def hashes(self, number, libraries, *, has_source=True):
        """Deploys all programs into the folder `task`, and runs them in one process."""
        task, packages = (self.folder / f"{libraries}-{number}" / name for name in ("task", libraries))
        write(task, programs(number), number)
        if not has_source:
            compileall.compile_dir(task, legacy=True, quiet=1)
            for file in task.glob("*.py"):
                file.unlink()
        install(packages, "library", LIBRARIES, number)
        link_packages(packages)
        variables = {**os.environ, "PYTHONPATH": str(packages), "PYTHONHASHSEED": str(number + len(libraries))}
        command = [sys.executable, "-S", "-m", "main"]
        return subprocess.check_output(command, cwd=task, env=variables, timeout=120).split()

    def wrong_rows(self, before, after):
        found = [DOES_NOT if one == other else FOLDS_AGAIN for one, other in zip(before, after, strict=True)]
        return [row for row, outcome in zip(EDITS, found, strict=True) if outcome != row[0]]

    def test_each_row_holds_in_a_plain_layout_and_in_that_of_a_function(self):
        plain, function = ([self.hashes(number, place) for number in (1, 2)] for place in ("site-packages", "task"))
        self.assertEqual(self.wrong_rows(*plain), [])
        self.assertEqual(self.wrong_rows(*function), [])
        # So no row folds again merely because its hash differs in each process.
        self.assertEqual(plain, function)

    def test_without_source_no_change_is_missed(self):
        wrong = self.wrong_rows(*(self.hashes(number, "task", has_source=False) for number in (1, 2)))
        self.assertEqual([row for row in wrong if row[0] == FOLDS_AGAIN], [])


class Processes(FolderCase):
    def setUp(self):
        super().setUp()
        self.enterContext(patch.object(sys, "dont_write_bytecode", True))
        self.enterContext(patch.dict(sys.modules))

    def load(self, text, place=None):
        """Imports a new module from a file."""
        name = f"program_{uuid4().hex}"
        write(self.folder, {f"{name}.py": text})
        with patch.object(sys, "path", [place() if place else str(self.folder), *sys.path]):
            importlib.invalidate_caches()
            return importlib.import_module(name)

    def test_a_former_worker_does_not_get_the_hash_of_a_newer_file(self):
        for text in ["def Data(): return $", "class Data:\n    fee = $", "def Data(fee=$): return fee"]:
            former = self.load(text)
            write(self.folder, {former.__file__: text}, 2)
            self.assertNotEqual(fingerprint([former.Data]), fingerprint([self.load(text.replace("$", "2")).Data]), text)

    def test_a_reloaded_module_gets_the_hash_of_a_new_process(self):
        module = self.load("def apply(): return 3")
        before = fingerprint([module.apply])
        write(self.folder, {module.__file__: "def apply(): return 30"})
        module.__spec__.loader.exec_module(module)
        self.assertNotEqual(fingerprint([module.apply]), before)
        self.assertEqual(fingerprint([module.apply]), fingerprint([self.load("\ndef apply(): return 30").apply]))

    @skipIf(sys.version_info < (3, 14), "annotations are evaluated at once")
    def test_an_annotation_that_only_a_type_checker_knows_hides_no_change(self) -> None:
        text = "import dataclasses\n@dataclasses.dataclass\nclass Data:\n    unit: Unknown\n    fee: int = "
        first, same, edited = (fingerprint([self.load(text + fee).Data]) for fee in "112")
        self.assertEqual(first, same)
        self.assertNotEqual(first, edited)

    @skipIf(sys.version_info < (3, 15), "there are no lazy imports")
    def test_a_lazy_import_counts_before_its_first_use(self) -> None:
        for use in ["lazy from {0} import fee\ndef apply(): fee()", "import {1} as rules\ndef apply(): rules.fee()"]:
            fees = self.load("def fee(): return 1").__name__
            module = self.load(use.format(fees, self.load(f"lazy from {fees} import fee").__name__))
            before = fingerprint([module.apply])
            module.apply()
            self.assertEqual(fingerprint([module.apply]), before, use)

    def test_a_quote_within_a_string_counts(self):
        # In SQL, the first is a column, and the second a text.
        modules = [self.load(f"def apply(db): db.execute({sql!r})") for sql in ['SELECT "a"', "SELECT 'a'"]]
        self.assertNotEqual(*(fingerprint([module.apply]) for module in modules))

    def test_a_module_in_a_zip_file_has_the_same_hash(self):
        archive = Path(self.enterContext(tempfile.TemporaryDirectory()), "program")
        zipped = self.load("def apply(): return 4", lambda: shutil.make_archive(str(archive), "zip", self.folder))
        self.assertEqual(fingerprint([zipped.apply]), fingerprint([self.load("\ndef apply(): return 4").apply]))

    def test_the_code_of_the_client_is_no_part_of_the_hash_of_a_model(self):
        self.assertEqual(distribution_of(leat_events.capacity.__module__), "python")

    def test_all_packages_of_an_installed_application_count(self):
        hashes = []
        for number in (1, 2):
            folder = self.folder / str(number) / "site-packages"
            files = {f"shop{number}.py": f"from rules{number} import fee\napply = lambda: fee()"}
            install(folder, "shop", files | {f"rules{number}.py": "def fee(): return $"}, number)
            with patch.object(sys, "path", [str(folder), *sys.path]):
                hashes.append(fingerprint([importlib.import_module(f"shop{number}").apply]))
        self.assertNotEqual(*hashes)

    def test_a_value_that_changes_in_the_process_counts_but_a_cache_does_not(self):
        module = self.load("""
FEES, CACHE = {}, {}
class Rules:
    rate = 1
    def fee(self, kind): return FEES[kind] * self.rate
def apply(kind):
    if kind not in CACHE:
        CACHE[kind] = Rules().fee(kind)
    return CACHE[kind]
""")
        hashes = []
        for change in [dict, lambda: module.FEES.update(a=1), lambda: setattr(module.Rules, "rate", 2)]:
            change()
            hashes.append(fingerprint([module.apply]))
        module.apply("a")
        self.assertEqual((len(set(hashes)), fingerprint([module.apply])), (3, hashes[-1]))

    def test_each_way_to_fill_a_cache_keeps_the_hash_and_its_first_content_counts(self):
        for line in ["CACHE.setdefault(1, [])", "n = CACHE[1] = CACHE.get(1)", "CACHE[0].append(1)", "CACHE.pop(0)"]:
            module, edited = (self.load(f"CACHE = {{0: [{n}]}}\ndef apply():\n    {line}") for n in (1, 2))
            before = fingerprint([module.apply])
            module.apply()
            self.assertEqual(fingerprint([module.apply]), before, line)
            self.assertNotEqual(fingerprint([edited.apply]), before, line)

    def test_odd_values_raise_no_error_and_hide_no_others(self):
        class Hostile(type):
            def __getattribute__(cls, name):
                raise RuntimeError("working outside of a request")

        deep = cycle = []
        for _ in range(5_000):
            deep = [deep]
        cycle.append(deep)
        odd = [Hostile("Odd", (), {}), deep, 10**5_000, [10**5_000], "\ud800", lambda: unset]
        self.assertNotEqual(fingerprint([*odd, [[1]]]), fingerprint([*odd, [[2]]]))
        unset = None
