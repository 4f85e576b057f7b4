"""Draws the plan of a round from its seed: topics, subscriptions, consumers, events and disturbances."""

import random
from dataclasses import dataclass, field
from typing import Any

TYPES = ("shared", "key_shared", "exclusive", "failover")
LAYOUTS = ("plain", "partitioned", "pattern")
#: What happens to a subscription, besides some failures that a retry ends.
PLOTS = ("replay", "crash", "block", "seek")
SUBSCRIPTIONS = 3
KEYS = ("ann", "bob", "cy", "dee", "eve")
KINDS = ("paid", "refunded", "viewed")
FILTER = ("paid", "refunded")
#: The events are published in batches. The event of each plot is in the first.
BATCHES = 3
BATCH_SIZE = 16
#: More than the disturbances of one round can cost a healthy event.
RETRIES = 3
#: Rounds overlap, so most of them also meet the fault of another.
ROUNDS_PER_BROKER_FAULT = 5


@dataclass(frozen=True)
class Consumer:
    package: str
    form: str
    is_blocking: bool
    options: dict[str, Any]


@dataclass(frozen=True)
class Subscription:
    name: str
    type: str
    plot: str = "replay"
    #: Whether it has one event of a partition in flight, and whether that is its own setting.
    is_ordered: bool = False
    declares_order: bool = False
    is_audit_log: bool = False
    #: The values of the attribute `kind` that it receives. If there are none, it receives all events.
    kinds: tuple[str, ...] = ()
    retries: int = RETRIES
    has_handlers: bool = False
    #: The first consumer starts with the round, and a second one later.
    consumers: tuple[Consumer, ...] = ()
    #: The number of the event that fails, crashes its consumer, or is held during the seek.
    culprit: int = 0
    #: What happens to its first consumer after each batch: nothing, `kill` or `leave`.
    disturbances: tuple[str, ...] = ()


@dataclass
class Event:
    number: int
    key: str
    kind: str
    pause_ms: int
    fates: dict[str, dict[str, Any]] = field(default_factory=dict)


@dataclass(frozen=True)
class Plan:
    layout: str
    #: `audit_log`, `event_stream`, or `ordered` for an event stream with that setting.
    preset: str
    subscriptions: list[Subscription]
    events: list[Event]
    #: The batch during which a broker is killed.
    broker_fault_at: int | None


def draw_plan(number: int, dice: random.Random) -> Plan:
    """Layouts, types and plots come in turn, so that a few rounds have them all."""
    layout = LAYOUTS[number % len(LAYOUTS)]
    # A pattern's later topic would get an audit log's failure policy, which the plots do not expect.
    preset = dice.choice(["event_stream", "event_stream", "ordered" if layout == "pattern" else "audit_log"])
    events = [
        Event(index, dice.choice(KEYS), dice.choice(KINDS), dice.choice([0, 0, 1, 5])) for index in range(BATCHES * BATCH_SIZE)
    ]
    subscriptions = []
    for index in range(number * SUBSCRIPTIONS, (number + 1) * SUBSCRIPTIONS):
        kind = TYPES[index % len(TYPES)]
        plot = PLOTS[(index + index // len(TYPES)) % len(PLOTS)]
        subscription = _draw_subscription(kind, plot, layout, preset, dice)
        _draw_fates(subscription, events, dice)
        subscriptions.append(subscription)
    has_fault = number % ROUNDS_PER_BROKER_FAULT == 1
    return Plan(layout, preset, subscriptions, events, dice.randrange(BATCHES) if has_fault else None)


def _draw_subscription(kind: str, plot: str, layout: str, preset: str, dice: random.Random) -> Subscription:
    # The subscriptions of a pattern's later topic are created by their consumers, and have no settings of their own.
    has_settings = layout != "pattern"
    has_handlers = dice.random() < 0.4
    count = 1 if kind == "exclusive" else dice.choice([1, 2])
    declares_order = has_settings and preset == "event_stream" and dice.random() < 0.15
    return Subscription(
        name=f"{kind}-{plot}",
        type=kind,
        plot=plot,
        is_ordered=declares_order or preset == "ordered" or (preset == "audit_log" and kind == "shared"),
        declares_order=declares_order,
        is_audit_log=preset == "audit_log",
        kinds=FILTER if has_settings and dice.random() < 0.3 else (),
        retries=dice.choice([0, 0, RETRIES]) if plot == "block" else RETRIES,
        has_handlers=has_handlers,
        consumers=tuple(_draw_consumer(kind, has_handlers, layout, dice) for _ in range(count)),
        culprit=dice.randrange(1, BATCH_SIZE // 3),
        disturbances=tuple(dice.sample(["", "", "", "", "", "", "kill", "leave"], BATCHES)),
    )


def _draw_consumer(kind: str, is_handler: bool, layout: str, dice: random.Random) -> Consumer:
    options: dict[str, Any] = {}
    if is_handler:
        form = "handler"
        options["concurrency"] = dice.choice([1, 4])
    else:
        form = dice.choice(["loop", "auto_ack"])
        options["prefetch"] = dice.choice([1, 10, 100, 100])
    options["type"] = kind if layout == "pattern" else dice.choice([kind, "keep"])
    return Consumer(dice.choice(["python", "typescript"]), form, dice.random() < 0.5, options)


def _draw_fates(subscription: Subscription, events: list[Event], dice: random.Random) -> None:
    failures = ["nack", "raise"]
    if subscription.retries:
        for event in dice.sample(events, 3):
            event.fates[subscription.name] = {"action": dice.choice(failures), "until": dice.choice([1, 1, 2])}
    actions = {"replay": dice.choice(failures), "crash": "crash", "block": dice.choice(["nack", *failures]), "seek": "hold"}
    culprit = events[subscription.culprit]
    culprit.kind = FILTER[0]
    culprit.fates[subscription.name] = {"action": actions[subscription.plot]}
