"""Builds the folder dist, which has the code of all functions.

It takes the wheels for the runtime and the processor in template.yaml, so your machine can have other ones.
"""

import compileall
import os
import re
import shutil
import subprocess
import sys
from datetime import UTC, datetime
from pathlib import Path
from py_compile import PycInvalidationMode

# Add your own packages and files here.
SOURCES = ["*.py", "functions", "static", "templates"]
# Amazon Linux 2023 has glibc 2.34.
PLATFORMS = [*(f"manylinux_2_{minor}" for minor in range(34, 16, -1)), "manylinux2014"]
DIST = Path("dist")


def main() -> None:
    os.chdir(Path(__file__).resolve().parent)
    version = setting("Runtime", r"python(3\.\d+)")
    processor = setting("Architectures", r"(arm64|x86_64)").replace("arm64", "aarch64")
    shutil.rmtree(DIST, ignore_errors=True)
    install_packages(version, processor)
    copy_sources()
    compile_for(version)
    # So each deployment runs Setup, and all functions read their secrets again.
    (DIST / "built-at").write_text(datetime.now(UTC).isoformat())


def setting(name: str, pattern: str) -> str:
    values: set[str] = set(re.findall(rf"^ *{name}:\W+{pattern}", Path("template.yaml").read_text(), re.MULTILINE))
    if len(values) != 1:
        raise SystemExit(f"All functions in template.yaml need the same {name}, but it has {sorted(values)}.")
    return values.pop()


def install_packages(version: str, processor: str) -> None:
    wheels = [str(path) for path in Path("vendor").glob("leat_events-*.whl")]
    if not wheels or not Path("static/leat-events.js").exists():
        raise SystemExit("The client of Leat is missing. Run path/to/leat/examples/vendor in this folder.")
    command = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-warn-conflicts"]
    command += [f"--target={DIST}", "--no-compile", "--only-binary=:all:", f"--python-version={version}"]
    command += [f"--platform={platform}_{processor}" for platform in PLATFORMS]
    if subprocess.call([*command, "--requirement=requirements.txt", *wheels]) != 0:
        raise SystemExit(f"pip has failed. Each package needs a wheel for Python {version} on Linux with {processor}.")


def copy_sources() -> None:
    for pattern in SOURCES:
        for source in Path().glob(pattern):
            if source.is_dir():
                shutil.copytree(source, DIST / source, ignore=shutil.ignore_patterns("__pycache__"))
            else:
                shutil.copy(source, DIST / source)


def compile_for(version: str) -> None:
    """A function cannot store bytecode, so without this, each cold start compiles all that it imports."""
    if not sys.version.startswith(f"{version}."):
        print(f"The functions start faster if you build them with Python {version}.", file=sys.stderr)
        return
    # The archive does not keep the dates by which Python usually checks bytecode.
    compileall.compile_dir(DIST, quiet=1, invalidation_mode=PycInvalidationMode.CHECKED_HASH)


if __name__ == "__main__":
    main()
