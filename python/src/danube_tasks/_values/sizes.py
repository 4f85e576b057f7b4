"""The broker's limits on a result, the value of a step and a signal."""

from collections.abc import Mapping

from .._errors import Refused
from .attributes import PREFIX

VALUE_LEN_MAX = 1 << 20
# The size of the largest message.
LARGE_VALUE_LEN_MAX = (4 << 20) - (64 << 10)
# The broker sets this attribute on the children of workflows.
ALLOW_LARGE_RESULT = PREFIX + "allow-large-result"


def value_len_max(allow_large: bool) -> int:
    return LARGE_VALUE_LEN_MAX if allow_large else VALUE_LEN_MAX


def result_len_max(attributes: Mapping[str, str], is_workflow: bool = False) -> int:
    return value_len_max(is_workflow or attributes.get(ALLOW_LARGE_RESULT) == "true")


def check_signal(payload: bytes, allow_large: bool) -> None:
    len_max = value_len_max(allow_large)
    if len(payload) > len_max:
        advice = "pass allow_large=True" if len(payload) <= LARGE_VALUE_LEN_MAX else "send a reference"
        raise Refused(f"the signal has {len(payload)} bytes, and at most {len_max} are allowed; {advice}")
