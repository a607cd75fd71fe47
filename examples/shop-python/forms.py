"""Checks what a browser sends."""

import re
from datetime import UTC, datetime
from typing import Annotated

from fastapi import Form, Path
from fastapi.exceptions import RequestValidationError
from pydantic import AfterValidator, BeforeValidator

PRINTABLE = r"[^\x00-\x1f\x7f-\x9f\ud800-\udfff]"


def matching(pattern: str, rule: str) -> BeforeValidator:
    def check(value: object) -> str:
        if not isinstance(value, str) or not re.fullmatch(pattern, value.strip()):
            raise ValueError(rule)
        return value.strip()

    return BeforeValidator(check)


ID = matching(r"[A-Za-z0-9_-]{1,64}", "must have 1 to 64 letters, digits, - or _")
LINE = matching(PRINTABLE + "{1,254}", "must be a line of 1 to 254 characters")
TIME = matching(r"20\d\d-\d\d-\d\dT\d\d:\d\d(:\d\d)?Z?", "must be a time in this century, such as 2040-05-02T20:00")

PathId = Annotated[str, Path(), ID]
Id = Annotated[str, Form(), ID]
Line = Annotated[str, Form(), LINE]
Name = Annotated[str, Form(), matching(PRINTABLE + "{1,50}", "must be a line of 1 to 50 characters")]
Email = Annotated[str, Form(), matching(r"[^\s@]+@[^\s@]+", "must be an address such as ann@example.com"), LINE]
Count = Annotated[int, Form(), matching(r"[0-9]{1,9}", "must be a whole number below a billion")]
UtcTime = Annotated[datetime, Form(), TIME, AfterValidator(lambda time: time.replace(tzinfo=UTC))]


def describe(error: RequestValidationError) -> str:
    first = error.errors()[0]
    rule = first["ctx"]["error"] if first["type"] == "value_error" else "is missing or invalid"
    return f"the field {first['loc'][-1]} {rule}"
