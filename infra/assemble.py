"""Writes the package for AWS: a folder that `sam deploy` deploys without Rust.

`infra/package build` compiles the binary and then runs this script. The folder may exist already, and may have a
samconfig.toml with its owner's stacks and parameters. That file stays, so that an upgrade reaches the same stack.
"""

import argparse
import shutil
import sys
import zipfile
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent

BUILT_FUNCTION = """\
    Metadata:
      BuildMethod: rust-cargolambda
      BuildProperties: { Binary: leat }
    Properties:
"""
# `sam build` copies a template to another folder. It adjusts the path in a function, but not the path in Globals.
PACKAGED_FUNCTION = """\
    Properties:
      CodeUri: bootstrap.zip
"""
# The samconfig.toml of the checkout may have the stack and the parameters of its owner, which no package should get.
DEFAULT_SETTINGS = """\
# The stack and its parameters. A second stack needs an environment of its own, which inherits nothing from `default`:
# see "A second stack" in Leat's docs/operate/deploy-aws.md.
version = 0.1

[default.global.parameters]
stack_name = "leat"

[default.package.parameters]
template = "template.yaml"

[default.deploy.parameters]
capabilities = "CAPABILITY_IAM"
resolve_s3 = true
# parameter_overrides = ["AlarmEmail=you@example.com"]
# Otherwise, SAM would prefer the copy of the template that an earlier `sam build` has left in .aws-sam.
template = "template.yaml"
"""


def packaged_template(architecture: str) -> str:
    text = (ROOT / "template.yaml").read_text(encoding="utf-8")
    replacements = {
        "CodeUri: .\n": "CodeUri: bootstrap.zip\n",
        "Architectures: [x86_64]": f"Architectures: [{architecture}]",
        BUILT_FUNCTION: PACKAGED_FUNCTION,
    }
    for old, new in replacements.items():
        text = text.replace(old, new)
        if new not in text:
            sys.exit(f"template.yaml must contain this text, which the package replaces:\n{old}")
    if "BuildMethod" in text:
        sys.exit(f"Each function in template.yaml must have exactly these lines:\n{BUILT_FUNCTION}")
    return text


def write_default_settings(path: Path) -> None:
    if path.exists():
        print(f"Keeping the stack and the other settings in {path}", file=sys.stderr)
        return
    path.write_text(DEFAULT_SETTINGS, encoding="utf-8")


def assemble(architecture: str, binary: Path, folder: Path) -> None:
    (folder / "infra").mkdir(parents=True, exist_ok=True)
    # An earlier `sam build` has left a copy of the former template.
    if (folder / ".aws-sam").exists():
        shutil.rmtree(folder / ".aws-sam")
    with zipfile.ZipFile(folder / "bootstrap.zip", "w", zipfile.ZIP_DEFLATED) as archive:
        archive.write(binary, "bootstrap")
        # The launcher of a Web Function. Classic functions ignore it.
        archive.write(ROOT / "infra/web-function/index.js", "index.js")
    (folder / "template.yaml").write_text(packaged_template(architecture), encoding="utf-8")
    write_default_settings(folder / "samconfig.toml")
    templates = [f"infra/{path.name}" for path in ROOT.glob("infra/*.yaml") if path.name != "kubernetes.yaml"]
    smoke = ["infra/smoke", *(f"infra/smoke_checks/{path.name}" for path in ROOT.glob("infra/smoke_checks/*.py"))]
    for name in ["LICENSE", *smoke, "infra/cdk/leat.ts", "infra/terraform/main.tf", *templates]:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, folder / name)
    # AWS would deploy a Web Function with code for another processor, and then fail at each start.
    if architecture != "arm64":
        (folder / "infra/web-function.yaml").unlink()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("architecture", choices=["x86_64", "arm64"])
    parser.add_argument("binary", type=Path)
    parser.add_argument("folder", type=Path)
    arguments = parser.parse_args()
    if arguments.folder.resolve() == ROOT:
        parser.error("the package would overwrite the template of the checkout: choose another folder")
    assemble(arguments.architecture, arguments.binary, arguments.folder)


if __name__ == "__main__":
    main()
