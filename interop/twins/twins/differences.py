"""Compares two responses. `Allowed` is the whole list of what may differ.

docs/reference/behaviour/cluster.md states the same list.
"""

import time
from collections.abc import Iterator
from enum import Enum
from typing import Any


class Allowed(Enum):
    """The value is the first column of the manual's table. Code that makes use of an entry names it."""

    OFFSETS = "Offsets"
    CONNECTIONS = "Connections"
    ORDER = "Order of ready tasks"
    TIMERS = "Timers"
    COUNTERS = "Counters"
    FINISHED = "Finished messages"


#: Fields that are not compared.
IGNORED = {
    "SequenceNumber": Allowed.OFFSETS,
    "worker": Allowed.CONNECTIONS,
    "consumers": Allowed.CONNECTIONS,
    "blocked_since": Allowed.TIMERS,
    "oldest_ready_ms": Allowed.TIMERS,
}

# The rest differs between any two deployments, whether or not one is disturbed.

#: Where a topic or a client is, how many copies it has, and how long a call took.
CIRCUMSTANCES = {
    *("broker_id", "broker_addr", "x-original-broker-addr", "QueueUrl", "principal"),
    *("persistence", "replication_warning", "summary", "survives"),
    *("now", "waited_ms", "ran_ms"),
    "Message",  # The text of an SQS error, which quotes a receipt. Its code is compared.
    *("is_incomplete", "left"),  # A cancellation has run out of time in the namespaces of the other stories.
}
#: Each deployment chooses its own, but they must correspond one to one for the whole story.
IDENTIFIERS = {
    *("idempotency_key", "x-original-idempotency-key", "danube-idempotency-key", "webhook-id", "key_seed"),
    *("topic_id", "schema_id", "producer_id", "x-original-producer-id", "x-original-steps", "x-danube-replayed-only-for-id"),
    *("event_id", "MessageId", "TaskHandle", "MessageDeduplicationId"),
}
#: Each deployment has its own, but one that stays the same on the standalone broker must stay the same on the cluster.
TIMES = {
    *("published", "publish_time", "since", "until", "reported", "at", "started", "ended", "created_at", "changed_at"),
    *("x-danube-scheduled-for-ms", "SentTimestamp", "ApproximateFirstReceiveTimestamp", "StartedTimestamp"),
    *("CreatedTimestamp", "LastModifiedTimestamp", "held_since"),
}
#: A broker converts some times from its monotonic clock for each response.
TIME_JITTER_MS = 1000
#: A timer of a story either ends at once, or lasts for hours.
SOON_MS = 30 * 60_000


def is_distant(time_ms: int) -> bool:
    return time_ms > time.time() * 1000 + SOON_MS


def outline(items: list[Any]) -> list[Any]:
    return [item.get("id") or item.get("offset") or item if isinstance(item, dict) else item for item in items]


class Comparison:
    """Remembers the identifiers and times of one story."""

    def __init__(self) -> None:
        self.on_cluster: dict[tuple[str, str], str] = {}
        self.on_standalone: dict[tuple[str, str], str] = {}
        self.times: dict[tuple[str, str, Any], Any] = {}

    def differences(self, expected: Any, found: Any, path: str = "", subject: str = "") -> Iterator[str]:
        """Yields `PATH: DETAILS` for each difference between the standalone broker's value and the cluster's."""
        if isinstance(expected, dict) and isinstance(found, dict):
            subject = str(expected.get("id") or expected.get("offset") or subject)
            for key in sorted(expected.keys() | found.keys()):
                if key not in IGNORED and key not in CIRCUMSTANCES:
                    values = expected.get(key), found.get(key)
                    yield from self.differences(*values, f"{path}.{key}", subject)
        elif isinstance(expected, list) and isinstance(found, list) and len(expected) == len(found):
            for index, pair in enumerate(zip(expected, found, strict=True)):
                yield from self.differences(*pair, f"{path}[{index}]", subject)
        elif isinstance(expected, list) and isinstance(found, list):
            yield f"{path}.length: {subject} standalone {outline(expected)}, cluster {outline(found)}"
        elif not self.agree(expected, found, path, subject):
            yield f"{path}: {subject} standalone {expected!r}, cluster {found!r}"

    def agree(self, expected: Any, found: Any, path: str, subject: str) -> bool:
        field = path.rpartition(".")[2]
        if expected and found and field in IDENTIFIERS:
            kind = "idempotency" if "idempotency" in field else field
            is_same = self.on_cluster.setdefault((kind, str(expected)), str(found)) == str(found)
            return is_same and self.on_standalone.setdefault((kind, str(found)), str(expected)) == str(expected)
        if expected and found and field == "wait_id":
            # It derives from a time, so two tasks may share one. It must not change while the task waits.
            return bool(self.times.setdefault((subject, field, expected), found) == found)
        if expected and found and (field in TIMES or ".pause.subscriptions." in path):
            earlier = self.times.setdefault((subject, path, expected), found)
            if not str(found).isdigit():
                return True
            return abs(int(found) - int(earlier)) <= TIME_JITTER_MS and is_distant(int(expected)) == is_distant(int(found))
        return expected == found
