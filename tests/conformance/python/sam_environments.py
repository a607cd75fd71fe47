"""Deploys production and staging to MiniStack, with the settings that docs/operate/deploy-aws.md shows.

Usage: sam_environments.py LEAT_BINARY

The subject is the samconfig.toml of a checkout, a package and a starter. Leat's package stands in for their builds.
"""

import re
import shutil
import sys
import tempfile
import time
import tomllib
from pathlib import Path

from calls import failure_of
from sam_project import ROOT, Project, adapt_to_emulator
from stack import REGION, Emulator, Stack, emulator
from steps import reported

PARAMETERS, STAGING = re.findall(r"```toml\n(.*?)```", (ROOT / "docs/operate/deploy-aws.md").read_text(), re.DOTALL)
BUILT_TEMPLATE = ".aws-sam/build/template.yaml"
BUCKET = "orders-data"


def follow_manual(settings: str, template: str) -> str:
    section = "[default.deploy.parameters]\n"
    parameters = PARAMETERS.replace("[", f'["ExistingBucket={BUCKET}", ')
    return settings.replace(section, section + parameters) + "\n" + STAGING.replace(BUILT_TEMPLATE, template)


def uploads(aws: Emulator) -> set[str]:
    s3 = aws.client("s3")
    buckets = [bucket["Name"] for bucket in s3.list_buckets()["Buckets"] if bucket["Name"].startswith("aws-sam-cli")]
    return {item["Key"] for name in buckets for item in s3.list_objects_v2(Bucket=name).get("Contents", [])}


def assert_prints_log(project: Project, command: str, stack: Stack) -> None:
    logs = stack.aws.client("logs")
    stream = {"logGroupName": stack.outputs["LogGroupName"], "logStreamName": "test"}
    message = f"a line of {stack.name}."
    logs.create_log_stream(**stream)
    logs.put_log_events(**stream, logEvents=[{"timestamp": int(time.time() * 1000), "message": message}])
    assert message in project.run(command)


def check(aws: Emulator, scratch: Path, source: Path | None) -> None:
    project = Project("leat", scratch, aws)
    project.profile.write_text(f"[default]\nregion = {REGION}\n")
    package = scratch / "package"
    project.assemble_package(package)
    adapt_to_emulator(package / "template.yaml")
    settings = ((source or package) / "samconfig.toml").read_text()
    default = tomllib.loads(settings)["default"]
    template = default["deploy"]["parameters"]["template"]
    (project.folder / "samconfig.toml").write_text(follow_manual(settings, template))
    if template == BUILT_TEMPLATE:
        shutil.copy(ROOT / "template.yaml", project.folder)
        assert BUILT_TEMPLATE in failure_of(project.run, "sam deploy --config-env staging")
        assert not uploads(aws)
    built = (project.folder / template).parent
    shutil.copytree(package, built, dirs_exist_ok=True, ignore=shutil.ignore_patterns("samconfig.toml"))
    aws.client("s3").create_bucket(Bucket=BUCKET)

    project.run("sam deploy")
    production_code = uploads(aws)
    assert production_code
    project.run("sam deploy --config-env staging")
    staging = Stack(aws, "leat-staging")
    staging.load_outputs()
    assert staging.outputs["BucketName"] != BUCKET
    assert "Backup" not in staging.resources()
    assert_prints_log(project, "sam logs --config-env staging", staging)
    assert uploads(aws) > production_code
    project.run(f"sam delete --config-env staging --no-prompts --region {REGION}")
    assert uploads(aws) == production_code

    project.run("sam deploy --no-fail-on-empty-changeset")
    production = Stack(aws, default["global"]["parameters"]["stack_name"])
    production.load_outputs()
    assert production.outputs["BucketName"] == BUCKET
    assert "Backup" in production.resources()
    assert_prints_log(project, "sam logs", production)


def main() -> None:
    sources = {"the checkout": ROOT, "a package": None, "a starter": ROOT / "examples/shop"}
    for number, (name, source) in enumerate(sources.items(), 1):
        with (
            reported(number, f"in {name}, staging shares neither data nor code with production"),
            emulator(Path(sys.argv[1]).resolve()) as aws,
            tempfile.TemporaryDirectory() as scratch,
        ):
            check(aws, Path(scratch), source)


main()
