"""Turns rows into messages. Plain SQL may have put anything into a row."""

import json
from collections.abc import Mapping
from typing import Any, NamedTuple

from .._errors import Refused
from .._message import PREFIX, topic_name
from .._messaging.encoding import TopicSchema, set_encoded
from .._messaging.publisher import MESSAGE_LEN_MAX
from .._task_name import Naming
from .._transport.reasons import MESSAGE_TOO_LARGE
from .._values.codec import JSON, content_type_of
from .._values.json import loads
from .._values.versions import VERSION_MAX, SchemaChoice
from .._wire import Message
from ._checks import NAME_RULE, check_topic
from ._naming import NAMED_TASK, parse_naming
from ._store import Row
from ._table import TICKET_ATTRIBUTE
from ._versions import SCHEMA_VERSION, parse_member

# The start of the year 9000 in Unix time. Later times do not fit every database's and driver's types.
_LAST_DUE_S = 221_845_392_000


class Outgoing(NamedTuple):
    message: Any
    naming: Naming | None


class _Attributes(NamedTuple):
    of_message: dict[str, str]
    naming: Naming | None
    choice: SchemaChoice


def stamp_error(row: Row) -> str | None:
    """Returns an error if a column that only the relay should write is out of range, because an application has written it."""
    version = row.schema_version or 0
    if row.sequence < 1:
        column = "sequence"
    elif row.schema_id is None:
        return None
    elif not isinstance(row.schema_id, int) or row.schema_id < 0:
        column = "schema_id"
    elif not isinstance(version, int) or not 0 <= version <= VERSION_MAX:
        column = "schema_version"
    else:
        return None
    return f"`{column}` was {getattr(row, column)!r:.100}, which is out of range; leave that column to the relay"


def message_of(topic: str, row: Row, setting: TopicSchema | None) -> Outgoing:
    """Builds a row's message. Raises `ValueError` or `DanubeError` with the reason why the row cannot be published."""
    if not topic.startswith("/"):
        # Require the full name. Two spellings of one topic would be numbered separately, and their sequence numbers would
        # collide.
        raise ValueError(f"the topic {topic[:300]!r} is not a full name; write {_full_name_for(topic)}")
    if row.size > MESSAGE_LEN_MAX:
        problem = f"the row has {row.size} bytes, more than {MESSAGE_LEN_MAX}; send a reference to the data instead"
        raise Refused(problem, reason=MESSAGE_TOO_LARGE)
    attributes, naming, choice = _attributes_of(row)
    if choice.version is not None and not (setting and choice.accepts(setting.schema.version)):
        raise ValueError("an older relay has claimed the row, and ignored its `schema_version`; upgrade it, and retry the row")
    message = Message(payload=row.payload, attributes=attributes, routing_key=row.key or attributes.get(PREFIX + "fairness-key"))
    if setting:
        is_json = content_type_of(attributes).partition(";")[0].strip().lower() == JSON
        set_encoded(message, setting.encode(topic, _value_of(row) if is_json else row.payload), setting.schema)
    return Outgoing(message, naming)


def _full_name_for(topic: str) -> str:
    """Returns a hint for an error message: the topic's full name, or the naming rule if that name would be invalid too."""
    try:
        check_topic(topic_name(topic))
    except Refused:
        return NAME_RULE
    return repr(topic_name(topic))


def _attributes_of(row: Row) -> _Attributes:
    try:
        attributes = json.loads(row.attributes)
    except (ValueError, RecursionError):
        attributes = None
    if not isinstance(attributes, dict):
        raise ValueError("`attributes` is not a JSON object of strings")
    naming = parse_naming(attributes.pop(NAMED_TASK)) if NAMED_TASK in attributes else None
    choice = SchemaChoice(row.schema_subject)
    if SCHEMA_VERSION in attributes:
        choice = parse_member(row.schema_subject, attributes.pop(SCHEMA_VERSION))
    for name, value in attributes.items():
        if not isinstance(value, str):
            raise ValueError(f"the attribute {name[:100]!r} is not a string; put its value in quotes")
    attributes[TICKET_ATTRIBUTE] = row.ticket
    return _Attributes(attributes, naming, choice)


def _value_of(row: Row) -> Any:
    try:
        return loads(row.payload)
    except (ValueError, RecursionError) as error:
        raise ValueError(f"the payload is not valid JSON: {error}") from None


def due_s(attributes: Mapping[str, str]) -> int:
    """Returns the Unix time at which a delayed task is due, or 0."""
    text = attributes.get(PREFIX + "deliver-at-ms", "")
    return min(int(text) // 1000, _LAST_DUE_S) if text.isascii() and text.isdigit() and len(text) <= 20 else 0
