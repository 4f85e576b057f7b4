"""Writes JSON text, checks that no key is lost in it, and reads it at any depth."""

import json
import re
from collections.abc import Callable
from typing import Any

# Matches a dict key that `json` may have converted to text from a number, a boolean or None.
_CONVERTED_KEY = re.compile(r'"(?:[-0-9][-+.0-9eIinfty]*+|true|false|null|NaN|Infinity)": ')
# Matches only the end of a `_CONVERTED_KEY`, which is several times faster to search for.
_CONVERTED_KEY_END = re.compile(r':(?<=[0-9elNy]":)(?:(?<=[0-9]":)|(?<=true":|null":|"NaN":)|(?<=false":)|(?<=Infinity":))')
_SPACE = re.compile(r"[ \t\n\r]*")
_DECODER = json.JSONDecoder()


def writer(default: Callable[[Any], Any]) -> Callable[[Any], str]:
    """Returns `JSONEncoder(default=default).encode`, without the preparations that take half its time for a small value."""
    encode = json.JSONEncoder(default=default).encode
    make: Any = getattr(json.encoder, "c_make_encoder", None)

    def write(value: Any) -> str:
        return "".join(make({}, default, json.encoder.encode_basestring_ascii, None, ": ", ", ", False, False, True)(value, 0))

    # `c_make_encoder` is not documented, so it is tested first. Another interpreter may lack it or call it differently.
    probe = {"é": [float("nan"), None], 1: {}}
    try:
        return write if write(probe) == encode(probe) else encode
    except TypeError:
        return encode


def check_keys(text: str) -> None:
    """Raises `TypeError` if `json` has written two keys of one dict, such as 1 and "1", as the same text."""
    # A duplicate needs two keys, so the search starts at the second colon. `find` skips long text faster than a pattern does.
    if (second := text.find(":", text.find(":") + 1)) < 0 or not _CONVERTED_KEY_END.search(text, second, text.rfind(":") + 1):
        return
    if (keys := _CONVERTED_KEY.findall(text)) and len(set(keys)) < len(keys):
        json.loads(text, object_pairs_hook=distinct)


def distinct(entries: list[tuple[Any, Any]]) -> dict[Any, Any]:
    """Returns the entries as a dict. Raises `TypeError` if one would replace another."""
    found = dict(entries)
    if len(found) < len(entries):
        repeated = next(key for key, _ in entries if found.pop(key, found) is found)
        raise TypeError(f"two keys of a dict would both arrive as {repeated!r}")
    return found


def loads(document: str | bytes) -> Any:
    """Reads JSON of any depth. The depth that a sender can write depends on its language, version and stack."""
    # `json.loads` spends half its time for a small value on detecting the encoding and skipping spaces.
    try:
        text = document if isinstance(document, str) else document.decode()
        value, end = _DECODER.raw_decode(text)
        if end == len(text):
            return value
    except (ValueError, RecursionError):
        pass
    try:
        return json.loads(document)
    except RecursionError:
        return _loads_deep(document if isinstance(document, str) else document.decode("utf-8-sig"))


def _loads_deep(text: str) -> Any:
    root: list[Any] = []
    unclosed: list[Any] = [root]
    at = _skip(text, 0)
    while True:
        parent = unclosed[-1]
        if isinstance(parent, dict):
            _expect(text, at, '"')
            key, at = _DECODER.raw_decode(text, at)
            at = _expect(text, _skip(text, at), ":")
        value: Any
        if is_open := text.startswith(("[", "{"), at):
            value, at = [] if text[at] == "[" else {}, at + 1
            unclosed.append(value)
        else:
            value, at = _DECODER.raw_decode(text, at)
        if isinstance(parent, dict):
            parent[key] = value
        else:
            parent.append(value)
        at = _skip(text, at)
        while len(unclosed) > 1 and text.startswith("}" if isinstance(unclosed[-1], dict) else "]", at):
            unclosed.pop()
            is_open, at = False, _skip(text, at + 1)
        if len(unclosed) == 1:
            if at < len(text):
                raise json.JSONDecodeError("Extra data", text, at)
            return root[0]
        if not is_open:
            at = _expect(text, at, ",")


def _skip(text: str, at: int) -> int:
    space = _SPACE.match(text, at)
    return space.end() if space else at


def _expect(text: str, at: int, character: str) -> int:
    if not text.startswith(character, at):
        raise json.JSONDecodeError(f"Expecting {character!r}", text, at)
    return _skip(text, at + 1)
