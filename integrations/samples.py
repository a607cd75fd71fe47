"""Checks the types of the samples in the manual, runs them, and compares what they print.

Usage: python samples.py [PAGE...]

`integrations/test samples` prepares what it needs: the client and mypy in this Python, the client and TypeScript in the
`node_modules` of the working folder, and LEAT_BINARY. Without arguments, it takes all pages of the manual.

- All blocks of one language on a page form one program, which has the line numbers of the page.
- It must print exactly what its comments `prints: TEXT` say, one line for each, in their order.
- Each program gets an empty Leat, in place of http://127.0.0.1:4437 and as LEAT_URL. If the program names LEAT_TOKEN or
  LEAT_ROOT_TOKEN, that Leat requires the root token in these variables.
- A program that names `postgres` gets an empty cluster of PostgreSQL in the variables PGHOST and so on.
- A block is left out only below the line `<!-- not run: REASON -->`, or `<!-- input of: COMMAND -->`, with which
  tests/conformance/commands_in_pages.rs runs it.
- A program with a command or a handler needs tests in tests/bad_days, whose README describes them. They import the
  program, so it still runs only once.
"""

import difflib
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
MANUAL = [
    "README.md",
    "docs/README.md",
    *(f"docs/{folder}/*.md" for folder in ("streams", "events", "operate", "reference")),
    "integrations/python/README.md",
    "integrations/typescript/README.md",
]
# tests/conformance/python/migration.py runs its program, with a stand-in for KurrentDB.
TESTED_ELSEWHERE = {"docs/events/migrate.md"}
SUFFIXES = {"ts": ".mts", "js": ".mjs", "python": ".py"}
# Any other language is an error, so that no sample is missed because it says `py` or `typescript`.
OTHER_LANGUAGES = {"", "console", "html", "http", "ini", "json", "mermaid", "rust", "sh", "sql", "text", "toml", "yaml"}
BLOCK = re.compile(
    r"^(?P<excuse> *<!-- (?:not run|input of): [^\n]+ -->\n)?"
    r"(?P<indent>[ >]*)(?P<fence>```+|~~~+) *(?P<language>\w*)[^\n]*\n(?P<code>.*?)^(?P=indent)(?P=fence)",
    re.MULTILINE | re.DOTALL,
)
BAD_DAYS = ROOT / "tests/bad_days"
COMMAND_OR_HANDLER = re.compile(r"\.decide\(|[hH]andler\(|failIfEventsMatch|Condition\(")
URL_IN_PAGES = "http://127.0.0.1:4437"
ROOT_TOKEN = "root-token-of-the-samples"
TIMEOUT_SECONDS = 120
TSC = shlex.split(
    "node_modules/.bin/tsc --ignoreConfig --strict --noUncheckedIndexedAccess --verbatimModuleSyntax --skipLibCheck "
    # Node runs TypeScript only if it can erase the types.
    "--erasableSyntaxOnly --target es2025 --module nodenext --types node"
)
MYPY = [sys.executable, "-m", "mypy", "--check-untyped-defs", "--no-error-summary"]


@dataclass
class Program:
    page: Path
    language: str
    code: str

    def path_in(self, folder: Path) -> Path:
        name = re.sub(r"\W", "_", f"{self.page.parent.name}_{self.page.stem}_{self.language}")
        return folder / (name + SUFFIXES[self.language])

    @property
    def bad_day(self) -> Path:
        """The file with the tests of this program, which may be missing."""
        name = re.sub(r"\W", "_", os.path.relpath(self.page.with_suffix(""), ROOT)).lower()
        return BAD_DAYS / (name + (".py" if self.language == "python" else ".mjs"))


def programs_of(page: Path) -> list[Program]:
    text = page.read_text("utf-8")
    programs: dict[str, Program] = {}
    for block in BLOCK.finditer(text):
        language = block["language"]
        line = text.count("\n", 0, block.start("code"))
        if block["excuse"] or language in OTHER_LANGUAGES:
            continue
        if language not in SUFFIXES:
            sys.exit(f"{page}:{line}: `{language}` is not run. Write ts, js or python, or add it to OTHER_LANGUAGES.")
        program = programs.setdefault(language, Program(page, language, ""))
        program.code += "\n" * (line - program.code.count("\n"))
        program.code += re.sub(f"(?m)^{block['indent']}", "", block["code"])
    return list(programs.values())


def types_are_right(folder: Path) -> bool:
    """Checks all programs in the folder, and compiles those in TypeScript."""
    checks = [(TSC, sorted(folder.glob("*.mts"))), (MYPY, sorted(folder.glob("*.py")))]
    statuses = [subprocess.call([*command, *files]) for command, files in checks if files]
    return not any(statuses)


@contextmanager
def empty_leat(variables: dict[str, str]) -> Iterator[str]:
    """Runs a Leat, and yields its URL."""
    flags = ["--store", "memory:", "--listen", "127.0.0.1:0", "--webhook-hosts", "127.0.0.1"]
    command = [os.environ["LEAT_BINARY"], "serve", *flags]
    with subprocess.Popen(command, env=variables, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as leat:
        try:
            for line in leat.stdout or ():
                if ready := re.search(r" is ready at (\S+)", line):
                    yield ready[1]
                    return
            sys.exit(f"Leat did not start: {' '.join(command)}")
        finally:
            leat.kill()


def with_exports(code: str) -> str:
    """Lets a test read and replace the top-level names of a JavaScript module, as it can in Python."""
    names = re.findall(r"(?m)^(?:export )?(?:const|let|class|(?:async )?function) (\w+)", code)
    accessors = [f"get {name}() {{ return {name}; }}, set {name}($value) {{ {name} = $value; }}" for name in names]
    return re.sub(r"(?m)^const ", "let ", code) + f"\nexport default {{ {', '.join(accessors)} }};\n"


def install(program: Program, folder: Path, url: str) -> list[str]:
    """Prepares a program for the Leat at this URL. Returns the command that runs it, and then its tests."""
    path = program.path_in(folder)
    interpreter = [sys.executable]
    if program.language != "python":
        path = path.with_suffix(".mjs")
        interpreter = ["node", "--test-reporter=spec", "--test-reporter-destination=stderr"]
    code = path.read_text("utf-8").replace(URL_IN_PAGES, url)
    if not program.bad_day.exists():
        path.write_text(code, "utf-8")
        return [*interpreter, str(path)]
    tests = folder / f"tests_of_{path.stem}"
    shutil.copytree(BAD_DAYS, tests)
    (tests / f"page{path.suffix}").write_text(code if program.language == "python" else with_exports(code), "utf-8")
    return [*interpreter, str(tests / program.bad_day.name)]


def run(program: Program, folder: Path) -> tuple[int, list[str]]:
    """Returns the exit status of a program, and the lines that it has printed."""
    # The output goes to a file, because the start of PostgreSQL prints, too.
    output = program.path_in(folder).with_suffix(".out")
    output.touch()
    command = ["sh", "-c", 'exec "$@" >"$0"', str(output), "timeout", str(TIMEOUT_SECONDS)]
    if "postgres" in program.code:
        command.insert(0, str(ROOT / "tests/conformance/with-postgres"))
    variables = {name: value for name, value in os.environ.items() if not name.startswith(("LEAT_", "PG"))}
    # A program without its own cluster must not find the default one of this machine.
    variables["PGHOST"] = str(folder)
    # Node would parse these certificates at each start.
    variables.pop("NODE_EXTRA_CA_CERTS", None)
    settings = {}
    if re.search(r"LEAT_(ROOT_)?TOKEN", program.code):
        settings = {"LEAT_ROOT_TOKEN": ROOT_TOKEN}
        variables |= {"LEAT_ROOT_TOKEN": ROOT_TOKEN, "LEAT_TOKEN": ROOT_TOKEN}
    with empty_leat(settings) as url:
        command += install(program, folder, url)
        status = subprocess.call(command, cwd=folder, env=variables | {"LEAT_URL": url})
    return status, output.read_text("utf-8").splitlines()


def prints_what_it_says(program: Program, folder: Path) -> bool:
    status, printed = run(program, folder)
    expected = re.findall(r"(?://|#) prints: (.*)", program.code)
    for line in difflib.unified_diff(expected, printed, "the page says", "the program prints", lineterm=""):
        print(line)
    has_passed = status == 0 and printed == expected
    verdict = "ok" if has_passed else f"FAILED, with exit status {status}"
    print(f"{os.path.relpath(program.page, ROOT)} in {program.language}: {verdict}", flush=True)
    return has_passed


def main(names: list[str]) -> None:
    manual = {page for pattern in MANUAL for page in ROOT.glob(pattern)}
    pages = [ROOT / name for name in names] or sorted(manual - {ROOT / name for name in TESTED_ELSEWHERE})
    programs = [program for page in pages for program in programs_of(page)]
    if not programs:
        sys.exit("These pages have no samples.")
    for program in programs:
        if COMMAND_OR_HANDLER.search(program.code) and not program.bad_day.exists():
            sys.exit(f"{program.page} has a command or a handler. Test it on a bad day, in {program.bad_day}.")
    # Node finds the packages in the folder above.
    with tempfile.TemporaryDirectory(prefix="samples-", dir=Path.cwd()) as name:
        folder = Path(name)
        for program in programs:
            program.path_in(folder).write_text(program.code, "utf-8")
        results = [types_are_right(folder)]
        results += [prints_what_it_says(program, folder) for program in programs]
    if not all(results):
        sys.exit(
            "A sample has a wrong type, fails by itself or on a bad day, or prints something else than its page says."
        )


if __name__ == "__main__":
    main(sys.argv[1:])
