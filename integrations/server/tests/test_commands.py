"""The commands of both packages behave like the program itself."""

import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
import termios
from pathlib import Path

import leat_server
import pytest
from support import (
    CHECKOUT,
    NPM_COMMAND,
    PIP_COMMAND,
    PROJECT,
    TIMEOUT_SECONDS,
    output_of,
    run,
    url_in,
    write_program,
)

# A program in the place of Leat that prints each signal. It blocks them, so that none is lost before it waits.
# With PYTHONUNBUFFERED, `print` writes a line in two parts, and the line of another process can come between them.
SIGNAL_PRINTER = """
import os, signal
signals = [signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2]
signal.pthread_sigmask(signal.SIG_BLOCK, signals)
os.write(1, b"ready\\n")
while True:
    os.write(1, f"{signal.Signals(signal.sigwait(signals)).name}\\n".encode())
"""
# Two equal signals can merge, so this prints what the npm command receives and passes on. It also replaces the clock,
# which moves only for the fourth signal.
SPY = """
const print = (line) => require("node:fs").writeSync(1, `${line}\\n`);
require("node:child_process").ChildProcess.prototype.kill = (signal) => print(`passed on ${signal}`);
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => print("received"));
const times = [0, 0, 0, 60_000];
performance.now = () => times.shift();
"""
WITHOUT_GLIBC = """
Object.defineProperty(process, "platform", { value: "linux" });
process.report.getReport = () => ({ header: {} });
"""
PYTHON = f'#!/bin/sh\nexec "{sys.executable}" -S -c "$@"\n'
# Makes the input the controlling terminal, and runs the arguments.
IN_TERMINAL = "import os, sys; os.login_tty(os.dup(0)); os.execv(sys.argv[1], sys.argv[1:])"


@pytest.fixture(params=[NPM_COMMAND, PIP_COMMAND], ids=["npm", "pip"])
def leat(request):
    return request.param


def copy_npm_package(folder):
    """Copies the package without the binary, and returns the command and the place of the binary."""
    package = folder / "node_modules/leat-server"
    shutil.copytree(PROJECT / "node_modules/leat-server", package, ignore=lambda *_: ["leat"])
    (platform,) = package.glob("*-*64")
    return package / "leat.js", platform / "leat"


def copy_python_package(folder):
    shutil.copytree(Path(leat_server.__file__).parent, folder / "leat_server", ignore=lambda *_: ["leat"])
    return Path(shutil.copy(PIP_COMMAND, folder)), folder / "leat_server/leat"


@pytest.fixture(params=[copy_npm_package, copy_python_package], ids=["npm", "pip"])
def python(request, tmp_path):
    """The command of a package that has Python in the place of Leat."""
    command, binary = request.param(tmp_path)
    write_program(binary, PYTHON)
    return command


@contextlib.contextmanager
def started(*command, **options):
    options = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "start_new_session": True, **options}
    with subprocess.Popen(command, text=True, **options) as process:
        try:
            yield process
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def test_the_program_of_the_readme_runs_against_the_package(leat, tmp_path):
    assert not shutil.which("cargo")
    expected = re.findall(r" prints: (.*)", (CHECKOUT / "README.md").read_text())
    with started(leat, "--listen", "127.0.0.1:0", cwd=tmp_path, env={"PATH": os.environ["PATH"]}) as server:
        variables = {"PATH": os.environ["PATH"], "LEAT_URL": url_in(server.stdout.readline())}
        assert expected and output_of("node", "seats.mjs", env=variables).splitlines() == expected
        server.terminate()
        assert server.wait(TIMEOUT_SECONDS) == 0


def test_each_name_of_the_command_runs_leat(leat):
    for command in ([leat], [leat.with_name("leat-server")], [sys.executable, "-m", "leat_server"]):
        assert output_of(*command, "--version").startswith("leat ")


def test_a_killed_command_leaves_no_program(python):
    with started(python, SIGNAL_PRINTER) as process:
        assert process.stdout.readline() == "ready\n"
        # A signal arrives only after the command has finished its start.
        process.terminate()
        assert process.stdout.readline() == "SIGTERM\n"
        process.kill()
        assert process.communicate(timeout=TIMEOUT_SECONDS)[0] == ""


def test_arguments_input_output_and_the_exit_code_pass_through(python):
    program = "import sys; print(sys.argv[1:], input()); print('error', file=sys.stderr); sys.exit(7)"
    result = run(python, program, "a b", "", "$HOME", input="line\n")
    assert (result.returncode, result.stdout, result.stderr) == (7, "['a b', '', '$HOME'] line\n", "error\n")


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_death_by_a_signal_passes_through(python, number):
    assert run(python, f"import os; os.kill(os.getpid(), {int(number)})").returncode == -number


def test_each_signal_to_the_command_arrives(python):
    with started(python, SIGNAL_PRINTER) as process:
        assert process.stdout.readline() == "ready\n"
        for name in ("SIGINT", "SIGINT", "SIGTERM", "SIGHUP", "SIGQUIT", "SIGUSR1", "SIGUSR2"):
            process.send_signal(signal.Signals[name])
            assert process.stdout.readline() == f"{name}\n"


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_the_npm_command_passes_on_neither_a_signal_of_its_group_nor_the_repeat_of_npx(tmp_path, number):
    command, binary = copy_npm_package(tmp_path)
    write_program(binary, PYTHON)
    (tmp_path / "spy.cjs").write_text(SPY)
    with started("node", "--require", tmp_path / "spy.cjs", command, SIGNAL_PRINTER) as process:
        assert process.stdout.readline() == "ready\n"
        process.send_signal(signal.SIGHUP)
        assert process.stdout.readline() == "passed on SIGHUP\n"
        os.killpg(process.pid, number)
        assert {process.stdout.readline(), process.stdout.readline()} == {f"{number.name}\n", "received\n"}
        process.send_signal(number)
        assert process.stdout.readline() == "received\n"
        process.send_signal(signal.SIGUSR2)
        assert process.stdout.readline() == "passed on SIGUSR2\n"


def test_the_terminal_passes_through(python):
    program = f"open('/dev/tty').close(); import os; assert all(map(os.isatty, [0, 1, 2]))\n{SIGNAL_PRINTER}"
    keyboard, terminal = os.openpty()
    # The echo of Ctrl-C could appear anywhere in the output.
    modes = termios.tcgetattr(terminal)
    modes[3] &= ~termios.ECHO
    termios.tcsetattr(terminal, termios.TCSANOW, modes)
    command = [sys.executable, "-c", IN_TERMINAL, python, program]
    with started(*command, stdin=terminal, start_new_session=False), open(keyboard) as screen:
        os.close(terminal)
        assert screen.readline() == "ready\n"
        os.write(keyboard, b"\x03")
        assert screen.readline() == "SIGINT\n"


@pytest.mark.parametrize(
    ("change", "named"),
    [
        ('Object.defineProperty(process, "platform", { value: "win32" })', "win32-"),
        ('Object.defineProperty(process, "arch", { value: "riscv64" })', "-riscv64"),
        (WITHOUT_GLIBC, "-musl"),
    ],
)
def test_the_npm_command_names_an_unsupported_platform(tmp_path, change, named):
    (tmp_path / "change.cjs").write_text(change)
    result = run("node", "--require", tmp_path / "change.cjs", NPM_COMMAND)
    assert result.returncode == 1
    assert re.fullmatch(f"leat-server has no program for .*{named}.*WSL.*\n", result.stderr)


def test_the_npm_command_explains_an_incomplete_installation(tmp_path):
    command, binary = copy_npm_package(tmp_path)
    binary.touch()
    assert re.fullmatch("Cannot run .*EACCES\n", run(command).stderr)
    binary.unlink()
    assert f"was packed without a program for {binary.parent.name}" in run(command).stderr


def test_the_wheel_without_a_program_names_the_supported_platforms(tmp_path):
    command, _ = copy_python_package(tmp_path)
    result = run(command)
    assert result.returncode == 1
    assert re.fullmatch("leat-server has no program for .*WSL.*\n", result.stderr)
