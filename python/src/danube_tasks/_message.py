"""Values as payloads, and options as the attributes that any client could set."""

import json
import math
import time
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, Literal, TypedDict

PREFIX = "x-danube-"

Duration = float | timedelta


class Options(TypedDict, total=False):
    """What a task asks of its queue. Durations are seconds, or a `timedelta`."""

    key: str
    """Whose work it is. Keys take turns, and the next three are of the key; what the topic says counts first."""
    weight: int
    concurrency: int
    rate: str
    """Cost units that may start, such as "10/s" or "1/5m"."""
    cost: int
    priority: Literal["urgent", "high", "normal", "bulk"]
    delay: Duration
    at: datetime
    dedup: str
    """Tasks that have the same are the same job."""
    keep: Literal["first", "latest", "once_more"]
    dedup_window: Duration
    root: str
    """The tree that it belongs to, and is cancelled with."""
    attributes: Mapping[str, str]


@dataclass(frozen=True)
class TaskInfo:
    """How a task stands with one subscription, as `danube ctl tasks get` shows it."""

    id: str
    subscription: str
    state: str
    detail: str
    worker: str
    attempts: int
    status: str
    root: str
    parent: str


def millis(duration: Duration) -> int:
    return max(0, math.ceil(1000 * (duration.total_seconds() if isinstance(duration, timedelta) else duration)))


_ATTRIBUTES: dict[str, tuple[str, Any]] = {
    "key": ("fairness-key", str),
    "weight": ("fairness-weight", str),
    "concurrency": ("concurrency", str),
    "rate": ("rate", str),
    "cost": ("compute-cost-units", str),
    "priority": ("priority", str),
    "delay": ("deliver-at-ms", lambda delay: millis(time.time()) + millis(delay)),
    "at": ("deliver-at-ms", lambda at: millis(at.timestamp())),
    "dedup": ("dedup-key", str),
    "keep": ("dedup-keep", str),
    "dedup_window": ("dedup-window-ms", millis),
    "root": ("root-msg-id", str),
}


def attributes_of(options: Options) -> dict[str, str]:
    attributes = dict(options.get("attributes") or {})
    for option, value in options.items():
        if option not in Options.__optional_keys__:
            raise TypeError(f"`{option}` is no option of a task; there are {', '.join(Options.__annotations__)}")
        if option != "attributes" and value is not None:
            name, convert = _ATTRIBUTES[option]
            attributes[PREFIX + name] = str(convert(value))
    return attributes


def topic_name(topic: str) -> str:
    """`jobs` is `/default/jobs`, as on the command line."""
    return topic if topic.startswith("/") else f"/{topic}" if "/" in topic else f"/default/{topic}"


def encode(value: Any) -> bytes:
    """Bytes as they are, anything else as JSON."""
    return value if isinstance(value, bytes) else json.dumps(value).encode()


def decode(payload: bytes) -> Any:
    """JSON where it is that, else text where it is that, else bytes."""
    try:
        text = payload.decode()
    except UnicodeDecodeError:
        return payload
    try:
        return json.loads(text)
    except ValueError:
        return text
