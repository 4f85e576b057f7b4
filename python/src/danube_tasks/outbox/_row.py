"""Turns a task into the values of a row, and writes the statements that applications run."""

import json
import os
import uuid
from functools import cache
from typing import Any, NamedTuple

from .._errors import Refused
from .._message import DELAY, EXPIRES_IN, PREFIX, Options, schema_choice
from .._task_name import split_options
from .._values.codec import CONTENT_TYPE, JSON, encode_labelled
from ._checks import check_task, check_topic, stored_len
from ._naming import NAMED_TASK
from ._versions import SCHEMA_VERSION, member_of

# Most tasks have only this content type attribute, so it is serialized once.
_PLAIN = {CONTENT_TYPE: JSON}
_PLAIN_JSON = json.dumps(_PLAIN)


class NewRow(NamedTuple):
    ticket: str
    topic: str
    attributes: str
    """The task's attributes, as the text of a JSON object."""
    payload: bytes
    schema_subject: str | None
    track: bool


class Statement(NamedTuple):
    text: str
    values: tuple[Any, ...]


def new_row(topic: str, data: Any, options: Options, track: bool) -> NewRow:
    """Encodes a task as `Client.submit` does. Raises whatever can be known without the database and the broker."""
    check_topic(topic)
    naming, attributes = split_options(options)
    payload = encode_labelled(data, attributes)
    if options.get("attributes"):
        attributes = {_text(name): _text(value) for name, value in attributes.items()}
    check_task(topic, payload, attributes)
    # A row's delay and lifetime count from now, and not from when the relay publishes it.
    for duration, time in ((DELAY, "deliver-at-ms"), (EXPIRES_IN, "expires-at-ms")):
        if PREFIX + time in attributes:
            attributes.pop(duration, None)
    subject = options.get("schema") or None
    if subject is not None:
        if not isinstance(subject, str):
            raise TypeError(f"`schema` is the name of a subject, not a {type(subject).__name__}")
        stored_len("`schema`", subject)
    members = {**attributes, NAMED_TASK: naming._asdict()} if naming else attributes
    if (choice := schema_choice(options)).version is not None:
        members = {**members, SCHEMA_VERSION: member_of(choice)}
    return NewRow(_new_ticket(), topic, _to_json(members), payload, subject, bool(track))


def _new_ticket() -> str:
    """Returns a random UUID, in a third of the time that `uuid4` and its `str` take."""
    digits = os.urandom(16).hex()
    return f"{digits[:8]}-{digits[8:12]}-4{digits[13:16]}-{'89ab'[int(digits[16], 16) & 3]}{digits[17:20]}-{digits[20:]}"


def _to_json(attributes: dict[str, Any]) -> str:
    # Non-ASCII characters are not escaped, because a database with the encoding SQL_ASCII refuses their escapes.
    return _PLAIN_JSON if attributes == _PLAIN else json.dumps(attributes, ensure_ascii=False)


def _text(given: str | bytes) -> str:
    try:
        return given.decode() if isinstance(given, bytes) else given
    except UnicodeDecodeError:
        raise Refused(f"the attribute text {given[:80]!r} is not UTF-8") from None


def checked_ticket(ticket: object) -> str:
    """Returns a row's ticket as a canonical UUID.

    Raises `Refused` for other text, on which PostgreSQL would abort the transaction.
    """
    try:
        return str(uuid.UUID(str(ticket)))
    except ValueError:
        raise Refused(f"{ticket!r} is not a ticket; pass the UUID that `outbox.submit` has returned") from None


def insertion(row: NewRow, is_numbered: bool = False) -> Statement:
    """Returns the insert for PostgreSQL, with the placeholders `%s`, or `$1` if it `is_numbered`."""
    values = row[:4] if row.schema_subject is None else row[:5]
    return Statement(_insert_text(is_numbered, len(values), row.track), values)


@cache
def _insert_text(is_numbered: bool, count: int, track: bool) -> str:
    # Each bound parameter costs the driver time, so rarely used values are part of the SQL text. Without the cast to `text`, a
    # JSON codec of asyncpg would encode the attributes a second time.
    values = ["$1", "$2", "$3::text::jsonb", "$4", "$5"] if is_numbered else ["%s"] * 5
    columns = ["ticket", "topic", "attributes", "payload", "schema_subject"]
    return f"INSERT INTO danube_outbox ({', '.join(columns[:count])}, track) VALUES ({', '.join(values[:count])}, {track})"


def lookup(ticket: str, is_numbered: bool = False) -> Statement:
    """Returns the query for the task and the error of a tracked row."""
    return Statement(f"SELECT task, error FROM danube_outbox WHERE ticket = {'$1' if is_numbered else '%s'} AND track", (ticket,))
