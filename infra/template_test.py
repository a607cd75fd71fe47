"""Tests the parameters, roles, alarms, timeouts and size of the templates. `infra/package check` runs this."""

import json
import logging
import re
import unittest
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from assemble import ROOT, packaged_template
from samtranslator.yaml_helper import yaml_parse
from transform import transform

# The folder has one file, the template of the last release.
[RELEASE] = (ROOT / "tests/compatibility/templates").glob("*.yaml")
# An update of that release's stack changes no other resources.
CHANGED_SINCE_RELEASE: set[str] = set()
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
# The failing minutes in an hour that raise each alarm. A quiet application makes few requests, so one is enough,
# except for 5xx and `unavailable`, which also occur on a healthy day.
FUNCTION_ALARMS = {"FailuresAlarm": 2, "LoggedFailuresAlarm": 2, "InternalFailuresAlarm": 1, "ThrottlesAlarm": 1}
SERVER_ALARMS = {"UnavailableAlarm": 2, "InternalErrorsAlarm": 1, "MemoryFullAlarm": 1, "ExpiredTokenInUseAlarm": 1}
REQUEST_ALARMS = {
    "template.yaml": FUNCTION_ALARMS,
    "infra/web-function.yaml": FUNCTION_ALARMS,
    "infra/server.yaml": SERVER_ALARMS,
    "examples/shop-rust/template.yaml": {"FailuresAlarm": 2},
}
SHUTDOWN_SECONDS_MAX = 40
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


def values_of_variables(part: Any) -> Iterator[Any]:
    """The values of the variables `LEAT_*` of functions and containers in a part of a template."""
    if isinstance(part, list):
        for item in part:
            yield from values_of_variables(item)
    elif isinstance(part, dict):
        if str(part.get("Name")).startswith("LEAT_"):
            yield part["Value"]
        for name, value in part.items():
            yield from [value] if name.startswith("LEAT_") else values_of_variables(value)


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

    def test_an_update_of_the_last_release_changes_only_the_expected_resources(self) -> None:
        released, current = transformed(RELEASE), transformed(ROOT / "template.yaml")
        before, after = released["Resources"], current["Resources"]
        changed = {name for name in before | after if before.get(name) != after.get(name)}
        self.assertEqual(changed, CHANGED_SINCE_RELEASE)
        for name, condition in released["Conditions"].items():
            self.assertEqual(current["Conditions"][name], condition, name)

    def test_alarms_count_the_failing_minutes_of_an_hour(self) -> None:
        for path, expected in REQUEST_ALARMS.items():
            alarms = properties_of("AWS::CloudWatch::Alarm", transformed(ROOT / path))
            for name, minutes in expected.items():
                with self.subTest(f"{name} of {path}"):
                    limits = [alarms[name][key] for key in ("Threshold", "DatapointsToAlarm", "EvaluationPeriods")]
                    self.assertEqual(limits, [0, minutes, 60])

    def test_an_alarm_counts_the_errors_of_the_api_with_the_thresholds_for_5xx(self) -> None:
        errors = {
            "Namespace": "AWS/Lambda",
            "MetricName": "Errors",
            "Dimensions": [{"Name": "FunctionName", "Value": {"Ref": "Api"}}],
        }
        for path in ("template.yaml", "examples/shop-rust/template.yaml"):
            with self.subTest(path):
                resources = transformed(ROOT / path)["Resources"]
                alarm, for_5xx = resources["ApiErrorsAlarm"], resources["FailuresAlarm"]
                own = errors | {"AlarmDescription": alarm["Properties"]["AlarmDescription"]}
                self.assertEqual(alarm, for_5xx | {"Properties": for_5xx["Properties"] | own})

    def test_each_cause_in_the_log_of_a_function_reaches_one_alarm(self) -> None:
        for path in ("template.yaml", "infra/web-function.yaml"):
            template = transformed(ROOT / path)
            minutes = [
                (cause, alarm["DatapointsToAlarm"])
                for log_filter in properties_of("AWS::Logs::MetricFilter", template).values()
                for cause in re.findall(r'cause = "(\w+)"', log_filter["FilterPattern"])
                for alarm in properties_of("AWS::CloudWatch::Alarm", template).values()
                if alarm.get("MetricName") == log_filter["MetricTransformations"][0]["MetricName"]
            ]
            self.assertCountEqual(minutes, [("internal", 1), ("memory", 1), ("unavailable", 2)], path)

    def test_a_number_for_a_variable_of_leat_must_be_whole_and_in_its_range(self) -> None:
        for path, name, least, most in [
            ("template.yaml", "BackupIntervalHours", 0, 720),
            ("template.yaml", "BackupKeepDays", 1, 36_500),
            ("infra/web-function.yaml", "Timeout", 10, 900),
        ]:
            with self.subTest(name):
                parameter = yaml_parse((ROOT / path).read_text(encoding="utf-8"))["Parameters"][name]
                values = ["", "0.5", "24.0", "1e2", "00", *map(str, range(-1, 3 * most))]
                accepted = [value for value in values if re.fullmatch(parameter["AllowedPattern"], value)]
                self.assertEqual(accepted, [str(number) for number in range(least, most + 1)])
                self.assertIn(parameter["Default"], accepted)

    def test_every_parameter_that_becomes_a_variable_of_leat_has_a_constraint(self) -> None:
        for path in ("template.yaml", "infra/web-function.yaml", "infra/server.yaml"):
            template = yaml_parse((ROOT / path).read_text(encoding="utf-8"))
            values = json.dumps(list(values_of_variables(template)))
            used = set(re.findall(r'(?:"Ref": "|\$\{)(\w+)', values)) & template["Parameters"].keys()
            self.assertGreater(len(used), 3, path)
            for name in used:
                with self.subTest(f"{name} of {path}"):
                    self.assertTrue({"AllowedPattern", "AllowedValues"} & template["Parameters"][name].keys())

    def test_a_text_for_a_variable_of_leat_must_be_one_that_leat_takes(self) -> None:
        levels = ["warn", "INFO", "off", "3", "info,leat::engine=debug", "warn, leat_events=Trace"]
        no_levels = [
            "WARNING",
            "fatal",
            "6",
            " ",
            "info,",
            "leat=",
            "leat= info",
            "leat",
            "info;leat=debug",
            "a=b=info",
        ]
        buckets = ["abc", "my.bucket-1", "Old_Bucket", "fast--use1-az4--x-s3"]
        no_buckets = ["ab", "b" * 64, "s3://my-bucket", "arn:aws:s3:::my-bucket", "my-bucket/leat", "my-bucket "]
        secrets = ["leat-root-token", "arn:aws:secretsmanager:us-east-1:111122223333:secret:prod/leat-AbCdEf"]
        for path, names, good, bad in [
            ("template.yaml", ["LogLevel"], [*levels, ""], no_levels),
            ("template.yaml", ["ExistingBucket", "ExistingExpressBucket", "ExistingBackupBucket"], buckets, no_buckets),
            ("template.yaml", ["ExpressZone"], ["", "use1-az4", "usw2-lax1-az1"], ["use1 az4", "USE1-AZ4"]),
            ("infra/web-function.yaml", ["LogLevel"], levels, no_levels),
            ("infra/web-function.yaml", ["BucketName", "ExpressBucketName"], buckets, no_buckets),
            ("infra/server.yaml", ["BucketName", "ExpressBucketName"], buckets, no_buckets),
            ("infra/server.yaml", ["TokenSecret"], secrets, ["", "leat root token"]),
        ]:
            parameters = yaml_parse((ROOT / path).read_text(encoding="utf-8"))["Parameters"]
            for name in names:
                with self.subTest(f"{name} of {path}"):
                    pattern = re.compile(parameters[name]["AllowedPattern"])
                    self.assertEqual(list(filter(pattern.fullmatch, good + bad)), good)
                    self.assertTrue(pattern.fullmatch(parameters[name].get("Default", good[0])))

    def test_a_container_has_time_to_shut_down(self) -> None:
        [task] = properties_of("AWS::ECS::TaskDefinition", transformed(ROOT / "infra/server.yaml")).values()
        self.assertGreater(task["ContainerDefinitions"][0]["StopTimeout"], SHUTDOWN_SECONDS_MAX)
        compose = yaml_parse((ROOT / "compose.yaml").read_text(encoding="utf-8"))
        grace_period = compose["services"]["leat"]["stop_grace_period"]
        self.assertGreater(int(grace_period.removesuffix("s")), SHUTDOWN_SECONDS_MAX)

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
