"""Values as payloads, and options as the attributes that any client could set."""

import re
import time
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, date, datetime
from typing import Any, Literal, TypedDict

from ._values.attributes import PREFIX as PREFIX
from ._values.attributes import checked
from ._values.duration import Duration, millis, stored_rate
from ._errors import Refused
from ._values.json import loads
from ._values.versions import SchemaChoice, parse_choice

PARTITION = re.compile(r"-part-\d+$")


class Options(TypedDict, total=False):
    """What a task asks of its queue. Durations are seconds, a `timedelta`, or text such as "5 min"."""

    key: str
    """Whose work it is. Keys take turns, and the next three are of the key; what the topic says counts first."""
    weight: int
    concurrency: int
    rate: str
    """Cost units that may start, such as "10/s" or "1/5m"."""
    cost: int
    priority: Literal["urgent", "high", "normal", "bulk"]
    delay: Duration
    at: date | str
    expires: Duration | date
    """A duration from now, or a time. A task that has not started by then is discarded."""
    dedup: str
    """Tasks that have the same are the same job."""
    keep: Literal["first", "latest", "once_more"]
    dedup_window: Duration
    root: str
    """The tree that it belongs to, and is cancelled with."""
    attributes: Mapping[str, str]
    schema: str
    """The subject that encodes the data. The default is the topic's subject."""
    schema_version: int | str | None
    """A number pins that version. With ">=2", the latest applies, and must be at least 2. The default is the latest."""


def schema_choice(options: Options) -> SchemaChoice:
    return parse_choice(options.get("schema"), options.get("schema_version"))


def unix_ms(moment: date | str) -> int:
    """Converts a time. Without a zone, a `datetime` is local time, and a date or text is UTC."""
    if not hasattr(moment, "timestamp") and not isinstance(moment, date | str):
        raise TypeError(f"{moment!r} is not a time; pass a datetime, a date, or text such as 2027-03-01T09:30:00Z or +1h")
    if isinstance(moment, date) and not isinstance(moment, datetime):
        moment = moment.isoformat()
    if isinstance(moment, str):
        if relative := re.fullmatch(r"now|\+(.+)|-(.+)|(.+) ago", moment.strip(), re.IGNORECASE):
            return max(0, millis(time.time()) + millis(relative[1] or 0) - millis(relative[2] or relative[3] or 0))
        try:
            moment = datetime.fromisoformat(moment.strip().upper())
        except ValueError:
            raise ValueError(f"{moment!r} is not a time; write for example 2027-03-01T09:30:00Z, 2027-03-01 or +1h") from None
        moment = moment.replace(tzinfo=moment.tzinfo or UTC)
    return millis(moment.timestamp())


def expiry_ms(expires: Duration | date) -> int:
    """Converts a duration from now, or a time."""
    if isinstance(expires, date):
        return unix_ms(expires)
    try:
        return millis(time.time()) + millis(expires)
    except ValueError as not_duration:
        with suppress(ValueError):
            return unix_ms(str(expires))
        raise ValueError(f"{not_duration}; `expires` also takes a time, such as 2027-03-01T09:30:00Z") from None


def _ahead_ms(moment: object) -> int | None:
    """Returns the duration of a time such as "+1h", in milliseconds."""
    if isinstance(moment, str) and moment.strip().startswith("+"):
        return millis(moment.strip()[1:])
    return None


def _lifetime_ms(expires: Duration | date) -> int | None:
    """Returns `expires` in milliseconds, unless it is a fixed time."""
    if not isinstance(expires, date):
        with suppress(ValueError):
            return millis(expires)
    return _ahead_ms(expires)


def whole(number: Any) -> Any:
    """Returns a whole number of any type, such as `8 / 2`, as an `int`. Anything else is left for the caller to refuse."""
    with suppress(TypeError, ValueError, ArithmeticError):
        if not isinstance(number, bool) and int(number) == number:
            return int(number)
    return number


def choice(value: object) -> str:
    return re.sub("[- ]", "_", str(value).strip().lower())


_ATTRIBUTES: dict[str, tuple[str, Any]] = {
    "key": ("fairness-key", str),
    "weight": ("fairness-weight", whole),
    "concurrency": ("concurrency", whole),
    "rate": ("rate", stored_rate),
    "cost": ("compute-cost-units", whole),
    "priority": ("priority", choice),
    "delay": ("deliver-at-ms", lambda delay: millis(time.time()) + millis(delay)),
    "at": ("deliver-at-ms", unix_ms),
    "expires": ("expires-at-ms", expiry_ms),
    "dedup": ("dedup-key", str),
    "keep": ("dedup-keep", choice),
    "dedup_window": ("dedup-window-ms", millis),
    "root": ("root-msg-id", str),
}


# The broker replaces each of these durations by a time of its own clock.
DELAY = PREFIX + "delay-ms"
EXPIRES_IN = PREFIX + "expires-in-ms"


def attributes_of(options: Options) -> dict[str, str]:
    attributes = checked(options.get("attributes"))
    for option, value in options.items():
        if option not in Options.__optional_keys__:
            if option in ("task_name", "restart"):
                raise TypeError(f"only `submit` takes `{option}`; other calls cannot give their task a name")
            raise TypeError(f"`{option}` is no option of a task; there are {', '.join(Options.__annotations__)}")
        if option in _ATTRIBUTES and value is not None:
            name, convert = _ATTRIBUTES[option]
            attributes[PREFIX + name] = str(convert(value))
        elif option == "schema_version":
            schema_choice(options)
    if (delay := options.get("delay")) is not None and options.get("at") is None:
        attributes[DELAY] = str(millis(delay))
    elif (ahead_ms := _ahead_ms(options.get("at"))) is not None and delay is None:
        attributes[DELAY] = str(ahead_ms)
    if (expires := options.get("expires")) is not None and (lifetime := _lifetime_ms(expires)) is not None:
        attributes[EXPIRES_IN] = str(lifetime)
    return attributes


def topic_name(topic: str) -> str:
    """`jobs` is `/default/jobs`, as on the command line."""
    if not isinstance(topic, str):
        raise TypeError(f"a topic is named by text, not by a {type(topic).__name__}; for a worker, pass its `topic`")
    return topic if topic.startswith("/") else f"/{topic}" if "/" in topic else f"/default/{topic}"


def task_id(task: str) -> str:
    """`jobs@7` is `/default/jobs@7`."""
    return topic_name(task.strip()) if "@" in task else task


def split_task_id(task: str) -> tuple[str, int]:
    """Returns the partition and the offset of a task."""
    topic, _, offset = str(task).strip().rpartition("@")
    if not (topic and offset.isascii() and offset.isdigit() and len(offset) < 20):
        raise Refused(f"{task!r} is not a task id, such as jobs@17 or /default/jobs@17")
    return topic_name(topic), int(offset)


def schedule_attributes(options: Options) -> dict[str, str]:
    """Returns attributes that mean the same at every firing, and refuses options that cannot."""
    attributes = attributes_of(options)
    if PREFIX + "deliver-at-ms" in attributes:
        raise Refused("a schedule takes no `delay` or `at`, which name a single time; shift its firings with `cron`")
    if PREFIX + "expires-at-ms" in attributes:
        raise Refused("a schedule takes no `expires`, which names a single time")
    return attributes


def decode(payload: bytes) -> Any:
    """JSON where it is that, else text where it is that, else bytes."""
    try:
        text = payload.decode()
    except UnicodeDecodeError:
        return payload
    try:
        return loads(text)
    except ValueError:
        return text
