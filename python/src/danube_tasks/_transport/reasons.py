"""The reason codes of errors. Only this module interprets a broker's wording, for the one refusal that has no code."""

import re

from .._errors import Refused

JOURNAL_BEHIND = "journal_behind"
MESSAGE_TOO_LARGE = "message_too_large"
PARTITIONS_ADDED = "partitions_added"
SUBSCRIPTION_DELETED = "subscription_deleted"
TOO_MANY_ATTRIBUTES = "too_many_attributes"


def refusal_of(message: str, code: str) -> Refused:
    """Returns the error for a broker's refusal. `code` is empty if the broker has sent none."""
    return Refused(message, reason=code or None)


def concerns_schema(refusal: Refused) -> bool:
    """Returns whether a topic may have refused a message for its schema, which has no code of its own."""
    return re.search(r"\bschema\b", str(refusal)) is not None
