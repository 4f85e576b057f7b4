"""Keeps a reason code at the end of a row's `error`, because existing tables have no column for it."""

import re

_CODE = re.compile(r" \[reason: ([a-z0-9_]+)\]\Z")
# An error's message is cut to this length, so that the reason code still fits within the stored length.
_MESSAGE_LEN_MAX = 900


def with_reason(message: str, code: str | None) -> str:
    """Appends a reason code to an error message. The code `other` is added only if the message ends like a code itself."""
    if not code or (code == "other" and stored_reason(message) is None):
        return message
    return f"{message[:_MESSAGE_LEN_MAX]} [reason: {code}]"


def stored_reason(error: str) -> str | None:
    found = _CODE.search(error)
    return found[1] if found else None
