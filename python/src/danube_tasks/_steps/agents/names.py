"""Names the runs of agents and their steps. The names are stored, so they must never change.

A name does not depend on the order in which concurrent work proceeds, because a replay has another order.
Each entry's fingerprint identifies its run and that run's prompt, so that another run does not take its name.
"""

import hashlib
import itertools
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from pydantic_ai.messages import UserPromptPart
from pydantic_core import to_json

# The longest generated step name, in bytes. Suffixes such as `#2`, `/question` and `/args` still fit the limit on step names.
_NAME_LEN = 160
# The longest agent run name, in bytes, that leaves space for the operation's name in a truncated step name.
_RUN_LEN = 128
_FINGERPRINT = re.compile(r"run:(\w+):(\w+)")
_STEP_NAME = re.compile(r"(?P<run>(?P<agent>.+?)(?::[0-9a-f]{12})?(?:#\d+)?)/(?:\d+/)?(?P<operation>[^/]+).*", re.DOTALL)

RESPONSE = re.compile(r"(?P<request>.+)/model(?:#\d+)?", re.DOTALL)
TOOL_CALL = re.compile(
    r"(?P<request>.+?)/(?P<action>tool|approve) (?P<tool>[^/]*)/?(?P<id>.*?)(?:/args)?(?:#\d+)?(?:/ask|/question)?", re.DOTALL
)

ANY_PROMPT = "any"
"""The placeholder for the prompt's digest in an agent run that has an explicit `run_id`."""


def digest(data: bytes, digits: int = 16) -> str:
    return hashlib.sha256(data).hexdigest()[:digits]


def step_name(*parts: object) -> str:
    name = "/".join(str(part) for part in parts if part).encode(errors="replace")
    if len(name) <= _NAME_LEN:
        return name.decode()
    return f"{name[: _NAME_LEN - 17].decode(errors='ignore')}~{digest(name)}"


def is_too_long(run: str) -> bool:
    return len(run.encode(errors="replace")) > _RUN_LEN


def parse_step_name(name: str) -> re.Match[str] | None:
    """Matches the name of an agent's step. The match has the groups `run`, `agent` and `operation`."""
    return _STEP_NAME.fullmatch(name)


def numbered(name: str) -> Iterator[str]:
    yield name
    for number in itertools.count(2):
        yield f"{name}#{number}"


def concurrent_name(agent: str, prompt: object) -> str:
    return f"{agent}:{digest(to_json(prompt, bytes_mode='base64'), 12)}"


def prompt_digest(inputs: Mapping[str, Any]) -> str:
    """Returns the digest of an agent run's prompt, or, if it has none, of the last prompt in its message history."""
    prompt = inputs["prompt"]
    if prompt is None:
        parts = (part for message in reversed(inputs["messages"]) for part in reversed(message.parts))
        prompt = next((part.content for part in parts if isinstance(part, UserPromptPart)), "")
    contents = [prompt] if isinstance(prompt, str) else prompt
    return digest(" ".join(digest(_bytes_of(content)) for content in contents).encode())


def fingerprint(run: str, prompt: str) -> str:
    return f"run:{_run_digest(run)}:{prompt}"


class RecordedPrompts:
    """The digest of the initial prompt of each agent run in a step log."""

    def __init__(self, fingerprints: Iterable[str]) -> None:
        self._by_run: dict[str, str] = {}
        self._first_runs: dict[str, str] = {}
        for found in filter(None, map(_FINGERPRINT.fullmatch, fingerprints)):
            self._by_run.setdefault(found[1], found[2])
            self._first_runs.setdefault(found[2], found[1])

    def of(self, run: str) -> str | None:
        """Returns the digest of a run's prompt, or None if the run is new or was recorded by a release without fingerprints."""
        return self._by_run.get(_run_digest(run))

    def began_elsewhere(self, run: str, prompt: str) -> bool:
        """Returns whether the first recorded agent run with this prompt has a name other than `run`."""
        return self._first_runs.get(prompt) not in (None, _run_digest(run))


def _run_digest(run: str) -> str:
    return digest(run.encode(errors="replace"))


def _bytes_of(content: object) -> bytes:
    """Returns the bytes to hash for one part of a prompt.

    It leaves out identifiers and metadata, which may be random, or change with the version of Pydantic AI.
    """
    for value in (content, *(getattr(content, field, None) for field in ("content", "data", "url", "file_id"))):
        if isinstance(value, str):
            return value.encode(errors="surrogatepass")
        if isinstance(value, bytes):
            return value
    return type(content).__name__.encode()
