"""How a row holds the option `schema_version`: as a member of `attributes` that is not a string.

A relay that does not know the option therefore refuses the row and keeps it. It would ignore a new column, and use the latest.
"""

import json
from contextlib import suppress

from .._values.versions import SchemaChoice, version_number
from ._store import Row

SCHEMA_VERSION = "x-danube-schema-version"


def member_of(choice: SchemaChoice) -> dict[str, int | None]:
    return {"minimum" if choice.is_minimum else "pinned": choice.version}


def parse_member(subject: str | None, member: object) -> SchemaChoice:
    """Raises `ValueError` if the row was written incorrectly with plain SQL."""
    if isinstance(member, dict) and len(member) == 1:
        for name in ("pinned", "minimum"):
            if version := version_number(member.get(name)):
                return SchemaChoice(subject or None, version, is_minimum=name == "minimum")
    raise ValueError(f'`{SCHEMA_VERSION}` is not an object such as {{"pinned": 1}} or {{"minimum": 2}}')


def choice_of(row: Row) -> SchemaChoice:
    """Returns the schema that a row asks for. It ignores malformed attributes, for which `message_of` refuses the row."""
    # SQLite does not enforce the type of a column.
    if isinstance(row.attributes, str) and SCHEMA_VERSION in row.attributes:
        with suppress(ValueError, LookupError, TypeError, RecursionError):
            return parse_member(row.schema_subject, json.loads(row.attributes)[SCHEMA_VERSION])
    return SchemaChoice(row.schema_subject or None)
