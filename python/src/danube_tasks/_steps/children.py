"""Builds the messages of child tasks, packs them into step log entries, and reads the children's outcomes."""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from .._errors import InvalidPayload
from .._message import PREFIX, Options, attributes_of
from .._messaging.publisher import new_message
from .._messaging.sending import sending
from .._step_errors import ChildFailed
from .._step_types import Child, decode_value
from .._values.codec import REFUSALS, encode_with_classes
from .._wire import Step
from .child_schemas import Encoder
from .log import ENTRY_LEN_MAX
from .replay import CHILDREN_PER_ENTRY_MAX

# The bytes reserved in a spawn entry for its name and topic, and for the overhead of each message.
_ENTRY_COST = 4 << 10
_MESSAGE_COST = 16
_ENDINGS = ("done", "failed", "cancelled", "expired", "purged")


async def child_message(topic: str, data: Any, options: Options, encoder: Encoder, is_workflow: bool) -> Any:
    """Builds a child task's message as `submit` would, with middleware and the trace context applied.

    Outside a workflow, the attributes for payload classes and Sentry are omitted. They could push the messages of existing
    programs over the size limits of the topic, the ack or the step log.
    """
    built = []

    async def build(final: Options) -> None:
        attributes = attributes_of(final)
        payload, with_classes = encode_with_classes(data, attributes)
        message = new_message(payload, with_classes if is_workflow else attributes)
        await encoder.encode(message, data)
        built.append(message)

    await sending("submit", topic, data, options, build, may_grow=is_workflow)
    return built[-1]


def spawn_steps(tag: str, topic: str, messages: Sequence[Any]) -> Iterator[Any]:
    """Packs the children's messages into `Step` entries, which have no name yet. An oversized message gets its own entry."""
    first, size = 0, _ENTRY_COST
    for number, message in enumerate(messages):
        cost = message.ByteSize() + _MESSAGE_COST
        if number > first and (number - first == CHILDREN_PER_ENTRY_MAX or size + cost > ENTRY_LEN_MAX):
            yield Step(tag=tag, spawn={"topic": topic, "messages": messages[first:number]})
            first, size = number, _ENTRY_COST
        size += cost
    if messages:
        yield Step(tag=tag, spawn={"topic": topic, "messages": messages[first:]})


def shared_dedup_key(messages: Sequence[Any]) -> str | None:
    """Returns a deduplication key that several of the messages share, so that only one would run, or None."""
    keys = Counter(message.attributes.get(PREFIX + "dedup-key") for message in messages)
    return next((key for key, count in keys.items() if key and count > 1), None)


def checked_endings(on: str | Iterable[str], options: Options) -> list[str]:
    """Validates the arguments of `defer`, and returns the parent's outcomes that trigger the deferred task."""
    endings = list(dict.fromkeys([on] if isinstance(on, str) else on))
    if not endings or not all(ending in _ENDINGS for ending in endings):
        raise ValueError(f"`on` is {endings!r}; give one or more of {', '.join(_ENDINGS)}")
    if options.get("delay") is not None or options.get("expires") is not None:
        raise ValueError("a deferred task takes no `delay` or `expires`, which would count from now; let its handler sleep")
    return endings


def failure_of(child: Child[Any], outcome: Any) -> ChildFailed | None:
    if outcome.is_failure:
        kind, message, ending = outcome.error.type, outcome.error.message, f"ended as {outcome.state}"
    elif outcome.content_type in REFUSALS:
        kind, message, ending = REFUSALS[outcome.content_type], outcome.value.decode(errors="replace"), "has no result"
    else:
        return None
    text = ": ".join(filter(None, (f"{_described(child, outcome)} {ending}", kind, message)))
    failed = ChildFailed(text, outcome.task, outcome.state, kind, message, outcome.error.traceback)
    failed.step = child.name
    return failed


def result_of(child: Child[Any], outcome: Any, kind: Any) -> Any:
    try:
        return decode_value(outcome.value, outcome.content_type, child._expected.result_type() if kind is Any else kind)
    except InvalidPayload as error:
        raise InvalidPayload(f"the result of {_described(child, outcome)} does not fit its type: {error}") from None


def _described(child: Child[Any], outcome: Any) -> str:
    return f'child {outcome.task or child.number} of "{child.name}"'
