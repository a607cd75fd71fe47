"""Tests the permissions boundary of all templates, and the size of template.yaml. `infra/package check` runs this."""

import json
import logging
import unittest
from pathlib import Path
from typing import Any

from assemble import ROOT, packaged_template
from samtranslator.yaml_helper import yaml_parse
from transform import transform

# An update of this release's stack with the defaults changes no resource, apart from those that are named here.
RELEASE = ROOT / "tests/compatibility/templates/a63531e8.yaml"
CHANGED_SINCE_RELEASE = {
    "FailuresAlarm",
    "LoggedFailures",
    "LoggedFailuresAlarm",
    "LostEvents",
    "LostEventsAlarm",
    "ThrottlesAlarm",
}
# The templates that create roles, and the number of their roles.
ROLES = {
    "template.yaml": 6,
    "infra/server.yaml": 2,
    "infra/web-function.yaml": 1,
    "examples/orders/template.yaml": 2,
    "examples/shop/template.yaml": 3,
    "examples/shop-python/template.yaml": 3,
    "examples/shop-rust/template.yaml": 3,
}
# A quiet application makes too few requests for an alarm that needs several failures.
REQUEST_ALARMS = {
    "template.yaml": ["FailuresAlarm", "LoggedFailuresAlarm", "ThrottlesAlarm"],
    "infra/web-function.yaml": ["FailuresAlarm", "LoggedFailuresAlarm", "ThrottlesAlarm"],
    "infra/server.yaml": ["InternalErrorsAlarm", "UnavailableAlarm", "MemoryFullAlarm", "ExpiredTokenInUseAlarm"],
}
BOUNDARY = {"Ref": "PermissionsBoundary"}
BOUNDARY_IF_SET = {"Fn::If": ["HasPermissionsBoundary", BOUNDARY, {"Ref": "AWS::NoValue"}]}
TEMPLATE_BODY_BYTES_MAX = 51_200


def transformed(path: Path) -> Any:
    """The template that CloudFormation gets from SAM."""
    template = yaml_parse(path.read_text(encoding="utf-8"))
    for resource in template["Resources"].values():
        if resource["Type"] == "AWS::Serverless::Application":
            resource["Properties"]["Location"] = "https://code.s3.amazonaws.com/template.yaml"
    return transform(template) if "Transform" in template else template  # type: ignore[no-untyped-call]


def properties_of(resource_type: str, template: Any) -> dict[str, Any]:
    resources = template["Resources"].items()
    return {name: resource["Properties"] for name, resource in resources if resource["Type"] == resource_type}


class Templates(unittest.TestCase):
    def test_every_role_has_the_boundary_if_the_parameter_is_set(self) -> None:
        for path, count in ROLES.items():
            with self.subTest(path):
                template = transformed(ROOT / path)
                self.assertEqual(template["Parameters"]["PermissionsBoundary"]["Default"], "")
                is_set = {"Fn::Not": [{"Fn::Equals": [BOUNDARY, ""]}]}
                self.assertEqual(template["Conditions"]["HasPermissionsBoundary"], is_set)
                roles = properties_of("AWS::IAM::Role", template)
                self.assertEqual(len(roles), count)
                for name, role in roles.items():
                    self.assertEqual(role.get("PermissionsBoundary"), BOUNDARY_IF_SET, name)
                for name, nested in properties_of("AWS::CloudFormation::Stack", template).items():
                    self.assertEqual(nested["Parameters"].get("PermissionsBoundary"), BOUNDARY, name)

    def test_an_update_with_the_defaults_changes_no_resource_of_the_release(self) -> None:
        released, current = transformed(RELEASE), transformed(ROOT / "template.yaml")
        # CloudFormation leaves out a property whose value is AWS::NoValue.
        for role in properties_of("AWS::IAM::Role", current).values():
            self.assertEqual(role.pop("PermissionsBoundary"), BOUNDARY_IF_SET)
        before, after = released["Resources"], current["Resources"]
        changed = {name for name in before | after if before.get(name) != after.get(name)}
        self.assertEqual(changed, CHANGED_SINCE_RELEASE)
        for name, condition in released["Conditions"].items():
            self.assertEqual(current["Conditions"][name], condition, name)

    def test_one_failed_request_raises_its_alarm_for_an_hour(self) -> None:
        for path, names in REQUEST_ALARMS.items():
            alarms = properties_of("AWS::CloudWatch::Alarm", transformed(ROOT / path))
            for name in names:
                with self.subTest(f"{name} of {path}"):
                    limits = [alarms[name][key] for key in ("Threshold", "DatapointsToAlarm", "EvaluationPeriods")]
                    self.assertEqual(limits, [0, 1, 60])

    def test_the_template_fits_into_the_request_of_the_terraform_module(self) -> None:
        # The longest name of a bucket, and twice the usual length of a version id.
        code = json.dumps({"Bucket": "b" * 63, "Key": "bootstrap.zip", "Version": "v" * 64})
        body = packaged_template("x86_64").replace("CodeUri: bootstrap.zip", f"CodeUri: {code}")
        advice = "CloudFormation refuses a larger template_body, so infra/terraform must upload the template instead"
        self.assertLessEqual(len(body.encode()), TEMPLATE_BODY_BYTES_MAX, advice)


if __name__ == "__main__":
    # The translator warns about its own metrics after each template.
    logging.getLogger("samtranslator").setLevel(logging.ERROR)
    unittest.main()
