"""Reads a task's step log from a file, for a `TestContext`.

The file has the JSON of `danube ctl tasks export`, or of the HTTP route `:unfinished` or `:steps`.
A log of several pages is an array of their responses.
"""

import base64
import json
import os
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from google.protobuf.json_format import ParseDict, ParseError

from .._message import PREFIX, task_id
from .._wire import Message, StepEntry

_TASKS_NAMED = 3
_KINDS = ("step", "spawn", "signal", "spawned", "outcome")


@dataclass(frozen=True)
class SavedTask:
    id: str
    idempotency_key: str
    payload: bytes
    attributes: dict[str, str]
    has_schema: bool
    message: Any
    """A `Message` with the key, publish time, producer name and schema version."""


@dataclass(frozen=True)
class SavedLog:
    entries: list[Any]
    """The entries of the log, as `StepEntry` messages."""
    now: int
    task: SavedTask | None
    """The task that owns the log, or None if the file has only responses of the HTTP route `:steps`."""


def read_log(file: str | os.PathLike[str], task: str | None) -> SavedLog:
    """Reads a step log from a file. If the file has several tasks, `task` is the id of the one to read.

    Raises `ValueError` for an incomplete log, with which recorded steps would run again.
    """
    content = Path(file).read_bytes()
    try:
        document = json.loads(content)
        return _log_of(document if isinstance(document, list) else [document], task)
    except (ValueError, ParseError) as error:
        raise ValueError(f"cannot load a step log from {file}: {error}") from None


def _log_of(responses: list[Any], task: str | None) -> SavedLog:
    if not responses or not all(isinstance(each, dict) and ("tasks" in each or "entries" in each) for each in responses):
        raise ValueError("it is not an export; save one with `danube ctl tasks export ID --output json`")
    now = max(_field(response, "now", int) for response in responses)
    pages = [response for response in responses if "tasks" not in response]
    listings = [_field(response, "tasks", list) for response in responses if "tasks" in response]
    if not listings:
        return SavedLog(_entries_of(pages), now, None)
    selected = _select([each for listing in listings for each in listing], task)
    return SavedLog(_entries_of([selected, *pages]), now, _task_of(selected))


def _select(tasks: list[Any], task: str | None) -> Any:
    ids = [_field(each, "id", str) for each in tasks]
    if not ids:
        raise ValueError("it has no task")
    if task is None and len(ids) == 1:
        return tasks[0]
    if task is None or task_id(task) not in ids:
        raise ValueError(f"set `id` to one of its tasks, such as {', '.join(ids[:_TASKS_NAMED])}")
    return tasks[ids.index(task_id(task))]


def _task_of(fields: Any) -> SavedTask:
    given = _field(fields, "attributes", dict)
    attributes = {name: _field(given, name, str) for name in given}
    for name in ("checkpoint", "answer"):
        if name in fields:
            attributes[f"{PREFIX}{name}-b64"] = _field(fields, name, str)
    described = {name: fields.get(name) for name in ("publish_time", "producer_name", "schema_version")}
    message = ParseDict({**described, "routing_key": fields.get("key")}, Message())
    key = _field(fields, "idempotency_key", str)
    return SavedTask(fields["id"], key, _bytes_of(fields), attributes, "schema_id" in fields, message)


def _entries_of(pages: list[Any]) -> list[Any]:
    if any(page.get("is_expired") for page in pages):
        raise ValueError("the log had expired when it was saved")
    entries = [_entry_of(entry) for page in pages for entry in _field(page, "entries", list)]
    for position, entry in enumerate(entries, 1):
        if entry.position != position:
            raise ValueError(f"entry {position} has the position {entry.position}")
    length = max(_field(page, "len", int) for page in pages)
    if len(entries) < length:
        advice = f"save it in an array with the response of `:steps?after={len(entries)}`"
        raise ValueError(f"it has {len(entries)} of {length} entries; {advice}")
    return entries


def _entry_of(fields: Any) -> Any:
    for name, kind in (("position", int), ("kind", str), ("at", int), ("name", str), ("is_failure", bool)):
        _field(fields, name, kind)
    if fields["kind"] not in _KINDS:
        raise ValueError(f"entry {fields['position']} has the unknown kind `{fields['kind']}`")
    if fields["kind"] in ("step", "spawn"):
        _field(fields, "index", int)
        _field(fields, "tag", str)
    if fields.get("cut_from"):
        raise ValueError(f"the value of entry {fields['position']} is cut; save the log with whole values")
    entry = ParseDict({**fields, "value": None}, StepEntry(), ignore_unknown_fields=True)
    if "value" in fields:
        entry.content_type = _field(fields["value"], "content_type", str)
        entry.value = _bytes_of(fields["value"])
    return entry


def _bytes_of(body: Any) -> bytes:
    if "base64" in body:
        return base64.b64decode(_field(body, "base64", str), validate=True)
    text: str = _field(body, "text", str)
    return text.encode()


def _field(fields: Any, name: str, kind: type) -> Any:
    value = fields.get(name) if isinstance(fields, dict) else None
    if kind is int and isinstance(value, float) and value.is_integer():
        return int(value)
    if type(value) is not kind:
        raise ValueError(f"a field `{name}` is missing, or has the wrong type")
    return value
