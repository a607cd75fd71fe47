"""Reads and writes the secrets that the variables of a function name."""

import json
import os
from functools import cache
from typing import Any

# The runtime of Lambda has this package.
import boto3


@cache
def client() -> Any:
    return boto3.client("secretsmanager")


@cache
def read_secret(variable: str) -> str:
    return str(client().get_secret_value(SecretId=os.environ[variable])["SecretString"])


def forget_secrets() -> None:
    """Call this after a failure, because a deployment may have replaced the token."""
    read_secret.cache_clear()


def read_token() -> str:
    token = json.loads(read_secret("TOKEN_SECRET")).get("token")
    if not token:
        forget_secrets()
        raise RuntimeError("the shop has no token yet. A deployment issues it")
    return str(token)


def write_token(token: dict[str, Any]) -> None:
    client().put_secret_value(SecretId=os.environ["TOKEN_SECRET"], SecretString=json.dumps(token))
