"""The reason codes of errors. Only this module interprets a broker's wording, and only if the broker has sent no code."""

import re

from .._errors import Refused

JOURNAL_BEHIND = "journal_behind"
MESSAGE_TOO_LARGE = "message_too_large"
TOO_MANY_ATTRIBUTES = "too_many_attributes"

# The error phrases of brokers up to version 0.2.0, which send no reason code, and the code for each.
_RELEASED_PHRASES = {
    "they are being written again": JOURNAL_BEHIND,
    "is larger than its max_message_size": MESSAGE_TOO_LARGE,
    " attributes; at most ": TOO_MANY_ATTRIBUTES,
}


def reason_of(message: str, code: str) -> str | None:
    """Returns the reason of a broker's error. `code` is empty if the broker has sent none."""
    return code or next((reason for phrase, reason in _RELEASED_PHRASES.items() if phrase in message), None)


def refusal_of(message: str, code: str) -> Refused:
    return Refused(message, reason=reason_of(message, code))


def concerns_schema(refusal: Refused) -> bool:
    """Returns whether a topic may have refused a message for its schema, which has no code of its own."""
    return re.search(r"\bschema\b", str(refusal)) is not None


def is_unknown_call(refusal: Refused) -> bool:
    """Returns whether the status was UNIMPLEMENTED without a text. A broker that has the call explains its refusal."""
    return refusal.reason is None and str(refusal) == "gRPC status 12"
