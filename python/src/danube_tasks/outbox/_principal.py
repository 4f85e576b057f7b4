"""Reads the principal from a token, only to tell whose producers the outbox relay uses. The broker verifies the token."""

import base64
import json

_COMPACT_PREFIX = "dt1."
_COMPACT_KINDS = {1: "user", 2: "service_account"}
_COMPACT_NAME = slice(11, -16)


def principal_of(token: str | None) -> str:
    """Returns a token's principal as `type:name`, or an empty string if the token is missing or malformed."""
    try:
        token = (token or "").strip()
        body = base64.urlsafe_b64decode(token.split(".")[1] + "==")
        if token.startswith(_COMPACT_PREFIX):
            return f"{_COMPACT_KINDS[body[0]]}:{body[_COMPACT_NAME].decode()}"
        claims = json.loads(body)
        return f"{claims['principal_type']}:{claims['principal_name']}"
    except (LookupError, TypeError, ValueError):
        return ""
