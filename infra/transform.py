"""Converts a SAM template to a CloudFormation template in JSON, without AWS.

Linters check all properties of CloudFormation resources, but only some of AWS::Serverless resources.
"""

import json
import os
import sys

# The translator needs a region, but does not connect to AWS.
os.environ.setdefault("AWS_DEFAULT_REGION", "us-east-1")

from samtranslator.parser.parser import Parser
from samtranslator.translator.translator import Translator
from samtranslator.yaml_helper import yaml_parse

FUNCTIONS = ("AWS::Serverless::Function", "AWS::Serverless::WebFunction")


def transform(template):
    functions = [r for r in template["Resources"].values() if r["Type"] in FUNCTIONS]
    if not functions:
        sys.exit("no function in the template")
    for function in functions:
        # `sam package` sets this to the address of the uploaded code.
        function["Properties"]["CodeUri"] = "s3://code/bootstrap.zip"
    parameters = {
        name: parameter["Default"]
        for name, parameter in template.get("Parameters", {}).items()
        if "Default" in parameter
    }
    return Translator({}, Parser()).translate(template, parameters)


def main():
    if len(sys.argv) != 2:
        sys.exit(f"usage: {sys.argv[0]} TEMPLATE")
    with open(sys.argv[1], encoding="utf-8") as file:
        template = yaml_parse(file.read())
    json.dump(transform(template), sys.stdout, indent=1)
    print()


if __name__ == "__main__":
    main()
