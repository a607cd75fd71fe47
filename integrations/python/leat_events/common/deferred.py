"""Inspects what Python evaluates only at its first use: annotations from 3.14 on, and lazy imports from 3.15 on.

Such an annotation may name a class that only a type checker imports, so evaluating it can raise `NameError`.
"""

import inspect
import sys
import types
from collections.abc import Callable
from typing import Any

if sys.version_info >= (3, 14):
    from annotationlib import Format, get_annotations

LAZY_IMPORT = getattr(types, "LazyImportType", None)


def signature_of(function: Callable[..., object], *, follow_wrapped: bool = True) -> inspect.Signature:
    if sys.version_info >= (3, 14):
        return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)
    return inspect.signature(function, follow_wrapped=follow_wrapped)


def annotations_of(kind: type) -> dict[str, Any]:
    """The annotations of a class, or their texts if one cannot be evaluated."""
    try:
        return getattr(kind, "__annotations__", {})
    except NameError:
        if sys.version_info >= (3, 14):
            return get_annotations(kind, format=Format.STRING)
        raise


def imported(value: Any) -> object:
    """The value that a global variable has once the program has used it."""
    return value.resolve() if type(value) is LAZY_IMPORT else value
