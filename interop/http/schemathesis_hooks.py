"""Adjusts generated requests, so that they reach an existing queue and do not wait."""

from typing import Any

import schemathesis


@schemathesis.hook
def before_call(context: Any, case: schemathesis.Case, kwargs: Any) -> None:
    for values in (case.body, case.query):
        if isinstance(values, dict) and str(values.get("wait_ms")).isdecimal():
            if 1 < int(values["wait_ms"]) <= 60_000 or case.path.endswith(":results"):
                values["wait_ms"] = type(values["wait_ms"])(1)
    names = case.path_parameters or {}
    if names.get("namespace") and names.get("topic") and len(str(names["topic"])) % 4:
        names.update(namespace="default", topic="jobs")
