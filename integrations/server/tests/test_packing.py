"""The packages for all platforms, with short files in the place of the binaries."""

import json
import shutil
import sys
import tarfile
import zipfile

from support import CHECKOUT, output_of, run, write_program

PACK = [sys.executable, CHECKOUT / "integrations/server/pack"]
LICENSE = (CHECKOUT / "LICENSE").read_bytes()
# The name of each platform, its binary, and what npm and pip call it.
PLATFORMS = [
    ("Linux-x86_64", b"\0GLIBC_2.9\0GLIBC_2.34\0", "linux", "x64", "manylinux_2_34_x86_64"),
    ("Linux-aarch64", b"\0GLIBC_2.17\0", "linux", "arm64", "manylinux_2_28_aarch64"),
    ("Darwin-x86_64", b"Intel", "darwin", "x64", "macosx_11_0_x86_64"),
    ("Darwin-arm64", b"Apple", "darwin", "arm64", "macosx_11_0_arm64"),
]


def read_npm_package(path):
    with tarfile.open(path) as archive:
        files = {entry.name.removeprefix("package/"): archive.extractfile(entry).read() for entry in archive}
        executables = [entry.name for entry in archive if entry.mode == 0o755]
    manifest = json.loads(files["package.json"])
    assert files["LICENSE"] == LICENSE and "scripts" not in manifest
    return manifest, files, executables


def test_each_platform_gets_its_binary_as_an_executable(tmp_path):
    for name, binary, *_ in PLATFORMS:
        (tmp_path / name).write_bytes(binary)
    output_of(*PACK, "--for-registry", ".", *(f"{name}={name}" for name, *_ in PLATFORMS), cwd=tmp_path)
    main, _, executables = read_npm_package(*tmp_path.glob("leat-server-[0-9]*.tgz"))
    version = main["version"]
    assert executables == ["package/leat.js"]
    assert main["optionalDependencies"] == {f"@leat-server/{os}-{cpu}": version for _, _, os, cpu, _ in PLATFORMS}

    for _, binary, os, cpu, tag in PLATFORMS:
        manifest, files, executables = read_npm_package(tmp_path / f"leat-server-{os}-{cpu}-{version}.tgz")
        libc = ["glibc"] if os == "linux" else None
        assert (manifest["os"], manifest["cpu"], manifest.get("libc")) == ([os], [cpu], libc)
        assert (files["leat"], executables) == (binary, ["package/leat"])
        with zipfile.ZipFile(tmp_path / f"leat_server-{version}-py3-none-{tag}.whl") as wheel:
            assert wheel.read("leat_server/leat") == binary
            assert wheel.getinfo("leat_server/leat").external_attr >> 16 == 0o100755
            assert wheel.read(f"leat_server-{version}.dist-info/licenses/LICENSE") == LICENSE
    with zipfile.ZipFile(tmp_path / f"leat_server-{version}-py3-none-any.whl") as wheel:
        assert "leat_server/leat" not in wheel.namelist()


def install(project, says, *flags):
    """Packs a program that prints a text, unpacks the npm packages into a project, and returns their command."""
    folder = project / says
    write_program(folder / "leat", f"#!/bin/sh\necho {says}\n")
    output_of(*PACK, *flags, ".", *(f"{name}=leat" for name, *_ in PLATFORMS), cwd=folder)
    for package in folder.glob("*.tgz"):
        manifest, files, _ = read_npm_package(package)
        for name, content in files.items():
            write_program(project / "node_modules" / manifest["name"] / name, content.decode())
    return project / "node_modules/leat-server/leat.js"


def test_an_own_build_needs_no_package_of_the_registry_and_ignores_it(tmp_path):
    install(tmp_path, "published", "--for-registry")
    assert output_of(install(tmp_path, "own")) == "own\n"
    (package,) = tmp_path.glob("own/*.tgz")
    manifest, _, _ = read_npm_package(package)
    assert not [field for field in manifest if field.lower().endswith("dependencies")]


def test_the_command_of_the_registry_needs_the_package_of_its_platform_and_version(tmp_path):
    command = install(tmp_path, "published", "--for-registry")
    assert output_of(command) == "published\n"
    for manifest in tmp_path.glob("node_modules/@leat-server/*/package.json"):
        manifest.write_text('{ "version": "0.0.1" }')
    assert "has 0.0.1. Install leat-server again" in run(command).stderr
    shutil.rmtree(tmp_path / "node_modules/@leat-server")
    assert "with its optional dependencies" in run(command).stderr


def test_wrong_arguments_are_refused(tmp_path):
    assert "there is no platform 'Windows'" in run(*PACK, tmp_path, "Windows=leat.exe").stderr
    assert "'absent' for Darwin-arm64 is no file" in run(*PACK, tmp_path, "Darwin-arm64=absent").stderr


def test_links_become_absolute_and_code_stays(tmp_path):
    code = "`calls[0](a)`\n```py\ncalls[0](b)\n```\n"
    page = tmp_path / "integrations/python/README.md"
    page.parent.mkdir(parents=True)
    page.write_text(code + "[`a`](../../docs/a.md#b) [c](#d) [e](https://example.org/f)")
    root = "https://example.com/v1/"
    output_of(sys.executable, CHECKOUT / ".github/registry_pages.py", root, tmp_path)
    links = f"[`a`]({root}docs/a.md#b) [c]({root}integrations/python/README.md#d) [e](https://example.org/f)"
    assert page.read_text() == code + links


def test_without_a_url_only_the_install_changes(tmp_path):
    page = tmp_path / "integrations/python/README.md"
    page.parent.mkdir(parents=True)
    page.write_text("<!-- in a registry: pip install a -->\nClone it:\n```sh\ngit clone\n```\n[b](../b.md)")
    output_of(sys.executable, CHECKOUT / ".github/registry_pages.py", tmp_path)
    assert page.read_text() == "```sh\npip install a\n```\n[b](../b.md)"


def test_the_pages_of_the_clients_show_the_install_from_their_registry(tmp_path):
    commands = {
        "typescript": "npm install leat-events",
        "emmett": "npm install leat-emmett",
        "python": 'pip install "leat-events[webhooks]"',
        "eventsourcing": "pip install leat-eventsourcing",
    }
    for package in commands:
        page = tmp_path / "integrations" / package / "README.md"
        page.parent.mkdir(parents=True)
        page.write_bytes((CHECKOUT / page.relative_to(tmp_path)).read_bytes())
    output_of(sys.executable, CHECKOUT / ".github/registry_pages.py", "https://example.com/v1/", tmp_path)
    for package, command in commands.items():
        text = (tmp_path / "integrations" / package / "README.md").read_text("utf-8")
        assert text.split("```")[1] == f"sh\n{command}\n"
        assert "path/to/leat" not in text
