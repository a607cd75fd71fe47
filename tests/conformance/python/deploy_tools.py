"""Deploys the examples of docs/operate/deploy-tools.md to MiniStack with CDK and OpenTofu, and uses them.

Usage: deploy_tools.py FOLDER_OF_OPENTOFU

localstack/check-tools.sh installs the tools. The code of the examples comes from the page.
Only OpenTofu also updates its stack, because MiniStack fails to update a nested stack.
"""

import io
import json
import os
import re
import shlex
import subprocess
import sys
import tempfile
import threading
import zipfile
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import yaml
from calls import failure_of, send
from sam_project import ARCHITECTURE, ROOT, write_script
from shop_copy import translate
from stack import EDITS, REGION, Failure, Stack, Template, emulator, load, objects_with, with_endpoint
from steps import STEPS, finish, reported, step

OPENTOFU = Path(sys.argv[1]).resolve()
PAGE = (ROOT / "docs/operate/deploy-tools.md").read_text().partition("\n## Kubernetes")[0]
FUNCTIONS = ("Api", "Sweeper", "Backup")

running = ExitStack()


def example(language: str) -> str:
    [code] = re.findall(rf"^```{language}\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL)
    return code


class Project(Stack):
    """A folder with the files of the page and a package, and the stack of Leat in an emulator of its own."""

    def __init__(self) -> None:
        super().__init__(running.enter_context(emulator(Path(os.environ["LEAT_BINARY"]))), "")
        self.folder = Path(running.enter_context(tempfile.TemporaryDirectory()))
        self.template = self.folder / "leat-aws/template.yaml"
        self.url = running.enter_context(self.serve())
        with zipfile.ZipFile(self.folder / "orders.zip", "w") as archive:
            archive.writestr("orders.py", example("python"))
        address = f"http://127.0.0.1:{self.aws.port}"
        # No variable or file of the user must lead a tool to AWS.
        self.variables = {
            "PATH": f"{self.folder}/node_modules/.bin:{OPENTOFU}/bin:{os.environ['PATH']}",
            "HOME": str(self.folder),
            "AWS_ENDPOINT_URL": address,
            "AWS_ACCESS_KEY_ID": "test",
            "AWS_SECRET_ACCESS_KEY": "test",
            "AWS_REGION": REGION,
            "AWS_EC2_METADATA_DISABLED": "true",
            "CDK_DISABLE_CLI_TELEMETRY": "true",
            "CDK_DISABLE_VERSION_CHECK": "true",
            "CHECKPOINT_DISABLE": "true",
            "npm_config_update_notifier": "false",
        }

    def run(self, command: str, **variables: str) -> str:
        ran = subprocess.run(
            ["bash", "-euo", "pipefail", "-c", command],
            check=False,
            cwd=self.folder,
            env=self.variables | variables,
            capture_output=True,
            text=True,
            timeout=900,
        )
        if ran.returncode != 0:
            raise Failure(f"`{command}` has failed:\n{ran.stdout}{ran.stderr}")
        return ran.stdout

    def assemble_package(self, version: int) -> None:
        """The bootstrap of this package only starts the binary, which is too large for MiniStack."""
        write_script(self.folder / "bootstrap", f"# version {version}\nexec {shlex.quote(str(self.aws.binary))}")
        self.run(shlex.join([sys.executable, f"{ROOT}/infra/assemble.py", ARCHITECTURE, "bootstrap", "leat-aws"]))

    def adapted_to_emulator(self, template: Template) -> Template:
        for edit in EDITS.values():
            edit(template, {})
        return with_endpoint(template, self.url)

    def find_stack(self) -> None:
        stacks = self._cloudformation.describe_stacks()["Stacks"]
        [self.name] = [stack["StackName"] for stack in stacks if "leat" in stack["StackName"].lower()]
        self.load_outputs()

    def place_order(self) -> int:
        """Invokes the function of the application, and returns the position of its event."""
        answer = self.aws.client("lambda").invoke(FunctionName="orders", Payload=b'{"item":"mug"}')
        payload = json.load(answer["Payload"])
        assert "FunctionError" not in answer, payload
        return payload["first"]

    def deploy_package(self, version: int) -> dict[str, str]:
        """Creates or updates the stack, and returns the outputs of the example."""
        raise NotImplementedError

    def check_first_deployment(self) -> None:
        outputs = self.deploy_package(1)
        self.find_stack()
        assert "Backup" in self.resources(), "the parameter has not reached the stack"
        assert "ApiErrorsAlarm" in self.resources(), "the stack lacks an alarm of the template"
        self.run(shlex.join([sys.executable, "leat-aws/infra/smoke", "--stack", self.name, "--idle-seconds", "0"]))
        self.run(example("sh"), ENDPOINT=outputs["Endpoint"], ROOT_TOKEN_ARN=outputs["RootTokenArn"])
        assert self.place_order() == 0
        token = self.aws.client("secretsmanager").get_secret_value(SecretId="orders-token")["SecretString"]
        assert "403" in failure_of(send, "GET", f"{self.url}/v1/basins", None, {"authorization": f"Bearer {token}"})


class Cdk(Project):
    def __init__(self) -> None:
        super().__init__()
        (self.folder / "node_modules").symlink_to(ROOT / "tests/conformance/cdk/node_modules")
        (self.folder / ".cdk.json").write_text(json.dumps({"notices": False}))
        # `cdk init` needs an empty folder, and names the app after it.
        self.run(
            "mkdir app && (cd app && cdk init app --language typescript --generate-only) && mv app/* . && rm -r app"
        )
        (self.folder / "bin/app.ts").write_text(example("ts"))

    def synthesize(self, version: int) -> Path:
        """Returns the nested template."""
        self.assemble_package(version)
        self.run("rm -rf cdk.out && tsc")
        self.run("cdk synth --quiet --no-version-reporting --no-path-metadata --no-asset-metadata")
        [nested] = self.folder.glob("cdk.out/*.nested.template.json")
        return nested

    def deploy_package(self, version: int) -> dict[str, str]:
        nested = self.synthesize(version)
        # MiniStack does not apply the transform of SAM to a nested stack.
        nested.write_text(json.dumps(translate(self.adapted_to_emulator(load(nested)))))
        # In MiniStack, Ref yields the name of a secret instead of its ARN.
        parent = self.folder / "cdk.out/orders.template.json"
        template = load(parent)
        [grant] = (it for it in objects_with("Effect", template) if "secretsmanager:GetSecretValue" in it["Action"])
        grant["Resource"] = {"Fn::GetAtt": [grant["Resource"]["Ref"], "Id"]}
        parent.write_text(json.dumps(template))
        self.run("cdk deploy --app cdk.out --require-approval never --outputs-file outputs.json")
        return json.loads((self.folder / "outputs.json").read_text())["orders"]


STACK_WITH_FIXED_CODE = """
resource "aws_cloudformation_stack" "leat" {
  name = "leat"
  template_body = replace(
    file("leat-aws/template.yaml"),
    "CodeUri: bootstrap.zip",
    "CodeUri: ${jsonencode({ Bucket = "code", Key = "bootstrap.zip", Version = "1" })}"
  )
}
"""


class BucketTags(BaseHTTPRequestHandler):
    """A proxy that reports no tags. The provider asks the host ACCOUNT.127.0.0.1 for them, which does not resolve."""

    def do_GET(self) -> None:
        self.send_response_only(200 if "/v20180820/tags/" in self.path else 404)
        self.end_headers()
        self.wfile.write(b"<ListTagsForResourceResult><Tags/></ListTagsForResourceResult>")


class OpenTofu(Project):
    def __init__(self) -> None:
        super().__init__()
        (self.folder / "main.tf").write_text(example("hcl"))
        proxy = running.enter_context(HTTPServer(("127.0.0.1", 0), BucketTags))
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        running.callback(proxy.shutdown)
        self.variables |= {"http_proxy": f"http://127.0.0.1:{proxy.server_port}", "no_proxy": "127.0.0.1"}
        # The package of conda-forge names Terraform's registry, and OpenTofu looks for its own.
        [provider] = OPENTOFU.glob("plugins/registry.terraform.io/hashicorp/aws/*/*")
        link = self.folder / "plugins/registry.opentofu.org/hashicorp/aws" / provider.parent.name / provider.name
        link.parent.mkdir(parents=True)
        link.symlink_to(provider)

    def deploy_package(self, version: int) -> dict[str, str]:
        self.assemble_package(version)
        # The module replaces a text, so the template must remain YAML.
        template = json.loads(json.dumps(self.adapted_to_emulator(load(self.template))))
        self.template.write_text(yaml.safe_dump(template, sort_keys=False))
        self.run("tofu init -no-color -plugin-dir plugins && tofu apply -no-color -auto-approve")
        return {name: output["value"] for name, output in json.loads(self.run("tofu output -json")).items()}

    def code_location(self) -> dict[str, str]:
        """The arguments of GetObject for the code that the deployed template names."""
        body = self._cloudformation.get_template(StackName=self.name, TemplateStage="Processed")["TemplateBody"]
        [code] = {json.dumps(function["Code"]) for function in objects_with("Code", body["Resources"])}
        names = {"S3Bucket": "Bucket", "S3Key": "Key", "S3ObjectVersion": "VersionId"}
        return {names[name]: value for name, value in json.loads(code).items()}

    def version_at(self, location: dict[str, str]) -> int:
        content = self.aws.client("s3").get_object(**location)["Body"].read()
        return int(re.findall(rb"# version (\d+)", zipfile.ZipFile(io.BytesIO(content)).read("bootstrap"))[0])

    def code_hashes(self) -> set[str]:
        configuration = self.aws.client("lambda").get_function_configuration
        return {configuration(FunctionName=self.resources()[name])["CodeSha256"] for name in FUNCTIONS}


@step("CDK changes nothing in the template but the code of the functions")
def cdk_template() -> None:
    nested, packaged = load(cdk.synthesize(1)), load(cdk.template)
    for function in objects_with("CodeUri", nested["Resources"]):
        assert set(function["CodeUri"]) == {"Bucket", "Key"}, function
        function["CodeUri"] = "bootstrap.zip"
    # CDK keeps the short form of this function, which SAM's parser expands.
    for attribute in objects_with("Fn::GetAtt", nested):
        attribute["Fn::GetAtt"] = attribute["Fn::GetAtt"].split(".")
    assert json.loads(json.dumps(nested)) == json.loads(json.dumps(packaged))


@step("CDK deploys Leat, the smoke test passes, and the function appends with its own token")
def cdk_deployment() -> None:
    cdk.run("cdk bootstrap")
    # This policy demands TLS, which the emulator lacks.
    cdk.aws.client("s3").delete_bucket_policy(Bucket=f"cdk-hnb659fds-assets-000000000000-{REGION}")
    cdk.check_first_deployment()
    refusal = failure_of(cdk.run, shlex.join([sys.executable, "leat-aws/infra/smoke", "--stack", "orders"]))
    assert f"Name a stack that it nests: {cdk.name}" in refusal, refusal


@step("the provider of OpenTofu parses the template without the edits for the emulator")
def tofu_template() -> None:
    project = OpenTofu()
    project.assemble_package(1)
    # The module's own template is unknown before the upload, so a validation would skip it.
    (project.folder / "main.tf").write_text(STACK_WITH_FIXED_CODE)
    project.run("tofu init -no-color -plugin-dir plugins && tofu validate -no-color")
    project.template.write_text("Resources: [")
    project.run("! tofu validate -no-color")


@step("OpenTofu deploys Leat, the smoke test passes, and the function appends with its own token")
def tofu_deployment() -> None:
    tofu.check_first_deployment()
    tofu.run("tofu fmt -check -diff main.tf leat-aws/infra/terraform")


@step("an update with OpenTofu deploys the new code, and keeps the former code, the address and the records")
def tofu_update() -> None:
    before = (tofu.outputs, tofu.resources(), tofu.token())
    location, [code_hash] = tofu.code_location(), tofu.code_hashes()
    tofu.deploy_package(2)
    tofu.find_stack()
    assert (tofu.outputs, tofu.resources(), tofu.token()) == before
    assert code_hash not in tofu.code_hashes()
    assert tofu.version_at(tofu.code_location()) == 2
    assert tofu.version_at(location) == 1
    assert tofu.place_order() == 1


@step("a further plan has no change, and the state has no token")
def tofu_plan() -> None:
    tofu.run("tofu plan -no-color -detailed-exitcode")
    token = tofu.aws.client("secretsmanager").get_secret_value(SecretId="orders-token")["SecretString"]
    state = (tofu.folder / "terraform.tfstate").read_text()
    assert tofu.token() not in state and token not in state


@step("OpenTofu deletes the bucket with the code, and keeps that with the data")
def tofu_destroy() -> None:
    code = tofu.code_location()["Bucket"]
    tofu.run("tofu destroy -no-color -auto-approve")
    buckets = [bucket["Name"] for bucket in tofu.aws.client("s3").list_buckets()["Buckets"]]
    assert code not in buckets and tofu.outputs["BucketName"] in buckets, buckets


with running:
    cdk, tofu = Cdk(), OpenTofu()
    for number, (name, body) in enumerate(STEPS, 1):
        with reported(number, name):
            body()
finish()
