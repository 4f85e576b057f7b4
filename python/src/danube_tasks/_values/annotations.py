"""Reads a function's annotations. Python 3.14 evaluates them all on first access, and fails if any name is undefined."""

import inspect
import sys
from collections.abc import Callable
from typing import Any

if sys.version_info >= (3, 14):
    from annotationlib import Format, get_annotations


def signature_of(function: Callable[..., Any], follow_wrapped: bool = True) -> inspect.Signature:
    """Returns a function's signature, and leaves undefined names in its annotations as forward references."""
    if sys.version_info >= (3, 14):
        return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)
    return inspect.signature(function, follow_wrapped=follow_wrapped)


def return_annotation_of(function: Callable[..., Any]) -> Any:
    """Returns a function's return annotation, or `Any` if it has none, as for a built-in function without a signature."""
    if sys.version_info >= (3, 14):
        return get_annotations(function, format=Format.FORWARDREF).get("return", Any)
    return getattr(function, "__annotations__", {}).get("return", Any)
