"""Hashes the input of a command, as the clients of all languages do."""

import hashlib
import hmac
import math
from base64 import urlsafe_b64encode
from collections.abc import Mapping
from enum import Enum
from types import EllipsisType
from typing import Any

from ..events.conversion import changed_path, conversion_for_class
from ..http.api import compact

# Beyond this, two integers can be the same number of JSON.
INTEGER_MAX = 2**53 - 1
# RFC 8785 writes an exponent only outside of this range.
PLAIN_EXPONENTS = range(-6, 21)


def hash_input(command_id: str | None, name: str | None, given: object, key: str | EllipsisType) -> str | None:
    """Returns `None` for a command without an input. No error quotes the input, which can have personal data."""
    if given is None:
        if name is None and key is ...:
            return None
        raise TypeError("command_name and input_key need an input, which is None. For none, pass input={}")
    if command_id is None:
        raise TypeError("A command with an input needs a command_id")
    if not isinstance(name, str) or not name:
        reason = "so that another kind of command with the same input is not taken for its repeat"
        raise TypeError(f'A command with an input needs a command_name such as "order", {reason}')
    # A variable of the environment that is not set must not leave personal data without a key.
    if key is not ... and (not isinstance(key, str) or not key):
        raise TypeError("input_key must be a string that is not empty. To use no key, leave the argument out")
    fact = "The input does not survive the way through JSON, so nothing was stored"
    try:
        text = canonical([name, command_id, given]).encode()
    except UnicodeEncodeError:
        raise TypeError(f"{fact}: a text has half of a character, which is a lone surrogate") from None
    except RecursionError:
        raise TypeError(f"{fact}: it contains itself, or is nested too deeply") from None
    except ValueError as error:
        raise TypeError(f"{fact}: {error}") from None
    digest = hmac.digest(key.encode(), text, "sha256") if isinstance(key, str) else hashlib.sha256(text).digest()
    return urlsafe_b64encode(digest).decode().rstrip("=")


def canonical(value: object) -> str:
    """The JSON of RFC 8785."""
    if isinstance(value, Enum):
        return canonical(value.value)
    if isinstance(value, float):
        return canonical_float(float(value))
    if isinstance(value, int) and abs(value) > INTEGER_MAX:
        raise ValueError(f"an integer lies beyond ±{INTEGER_MAX}. Pass it as a string")
    if value is None or isinstance(value, str | int):
        return compact(value)
    if isinstance(value, list | tuple):
        return "[" + ",".join(map(canonical, value)) + "]"
    return canonical_object(value) if isinstance(value, Mapping) else canonical(plain(value))


def canonical_object(fields: Mapping[Any, object]) -> str:
    if not all(isinstance(name, str) for name in fields):
        raise ValueError("a key is no string")
    # The forms of web frameworks show only one of the values of a key.
    if hasattr(fields, "getlist") or hasattr(fields, "getall"):
        raise ValueError(f"a {type(fields).__name__} can have several values for a key. Pass a dict")
    names = sorted(fields, key=lambda name: name.encode("utf-16-be"))
    return "{" + ",".join(f"{compact(name)}:{canonical(fields[name])}" for name in names) + "}"


def canonical_float(number: float) -> str:
    """Python chooses the same digits as JavaScript, but writes exponents in other cases."""
    if not math.isfinite(number):
        raise ValueError(f"a number is {number}")
    digits, _, written = repr(abs(number)).partition("e")
    sign = "-" if number < 0 else ""
    if not written:
        return sign + digits.removesuffix(".0")
    exponent = int(written)
    if exponent not in PLAIN_EXPONENTS:
        return f"{sign}{digits}e{exponent:+}"
    digits = digits.replace(".", "")
    if exponent < 0:
        return f"{sign}0.{'0' * (-exponent - 1)}{digits}"
    return sign + digits.ljust(exponent + 1, "0")


def plain(value: object) -> object:
    """The JSON that the value would have in an event. If that lost a part, two inputs would get the same hash."""
    name = type(value).__name__
    try:
        conversion = conversion_for_class(type(value), {})
    except TypeError:
        raise ValueError(f"a {name}, or one of its fields, has no form in JSON") from None
    dumped = conversion.dump(value, name)
    if changed := changed_path(value, conversion.load(dumped, name), name):
        raise ValueError(f"{changed} would come back changed")
    return dumped
