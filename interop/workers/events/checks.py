"""The guarantees of an event topic. Each check yields the violations in one subscription's history."""

from collections import Counter
from collections.abc import Callable, Iterator

from .history import FAILURES, History, Position, Record
from .plan import BATCH_SIZE


def missed(history: History) -> Iterator[str]:
    for number in sorted(history.published - {entry.number for entry in history.log}):
        yield f"event {number} was published, but is not in the log"
    last_done = {record.position: index for index, record in history.found("done")}
    for entry in history.expected():
        position = entry.position
        if position in history.dead_letters or history.is_skipped(position):
            continue
        seeks = [index for index, seek in history.found("seek") if seek.position.partition == position.partition]
        if position not in last_done:
            yield f"{position} was never processed"
        elif any(last_done[position] < index for index in seeks):
            yield f"{position} was not processed again after the seek"


def overtaken(history: History) -> Iterator[str]:
    """No event begins before the earlier ones of its lane have ended."""
    if not _keeps_order(history):
        return
    waiting = [entry.position for entry in history.expected() if entry.position not in history.dead_letters]
    for index, record in history.found("saw", "done"):
        position = record.position
        if record.what == "saw":
            for earlier in waiting:
                is_ahead = earlier.offset < position.offset and history.lane(earlier) == history.lane(position)
                if is_ahead and not history.is_skipped(earlier, index):
                    yield f"{position} overtook {earlier} at record {index}"
                    return
        if position in waiting and record.what == "done":
            waiting.remove(position)


def overtaken_in_former_partition(history: History) -> Iterator[str]:
    """No event begins before its key's events in the partition that the key had before one was added have ended."""
    if not _keeps_order(history) or history.found("seek"):
        return
    # The first batch is published before the partition is added.
    waiting = [entry for entry in history.expected() if entry.number < BATCH_SIZE and entry.replayed_for is None]
    waiting = [entry for entry in waiting if "-part-" in entry.position.partition and entry.position not in history.dead_letters]
    for index, record in history.found("saw", "done"):
        if record.what == "done":
            waiting = [entry for entry in waiting if entry.position != record.position]
            continue
        for earlier in waiting:
            if earlier.key == history.entries[record.position].key and earlier.position.partition != record.position.partition:
                yield f"{record.position} overtook {earlier.position} at record {index}"
                return


def reordered(history: History) -> Iterator[str]:
    """Events may be repeated, but their last deliveries are in order, so that the latest event has the last word."""
    if not _keeps_order(history):
        return
    last_seen = {record.position: index for index, record in history.found("saw") if not _is_superseded(history, index)}
    previous: dict[tuple[str, ...], Position] = {}
    for position in sorted(last_seen):
        earlier = previous.get(history.lane(position))
        if earlier and last_seen[earlier] > last_seen[position]:
            yield f"{earlier} came at record {last_seen[earlier]}, after the last delivery of {position}"
        previous[history.lane(position)] = position


def repeated(history: History) -> Iterator[str]:
    """Only a seek brings back an event whose ack was confirmed."""
    acked: dict[Position, int] = {}
    sought = {record.position.partition: index for index, record in history.found("seek", "sought")}
    began: dict[tuple[int, Position], int] = {}
    for index, record in history.found("saw", "acked"):
        position = record.position
        if record.what == "acked":
            if record.is_confirmed:
                acked[position] = began[record.pid, position]
            continue
        began[record.pid, position] = index
        if position in acked and acked[position] > sought.get(position.partition, -1) and not _is_superseded(history, index):
            yield f"{position} came at record {index}, although its ack was confirmed"


def after_block(history: History) -> Iterator[str]:
    """Until the release, no consumer gets a newer event, and the one whose nack has blocked the lane gets none at all."""
    for end, release in history.found("release"):
        lane = history.lane(release.position)
        newer: set[int | None] = set()
        informed: set[int] = set()
        for index, record in enumerate(history.records[:end]):
            if record.what == "published":
                newer.add(record.number)
            elif record.what == "nacked" and record.position == release.position:
                if record.is_confirmed and record.attempt > history.subscription.retries:
                    informed.add(record.pid)
            elif record.what == "saw" and history.lane(record.position) == lane:
                if record.number in newer or record.pid in informed:
                    yield f"{record.position} came at record {index}, while {release.position} blocked it"
                    break


def after_seek(history: History) -> Iterator[str]:
    """A consumer gets no skipped event once the broker has answered an ack that it sent after the seek."""
    for start, seek in history.found("sought"):
        held = {record.pid: index for index, record in history.found("saw") if record.fate == "hold" and index < start}
        informed: set[int] = set()
        for index, record in enumerate(history.records[start:], start):
            if record.what == "acked" and record.pid in held:
                # After an outage, the library can answer for the broker.
                if not history.has_outage(held.pop(record.pid), index):
                    informed.add(record.pid)
            elif record.what == "saw" and record.pid in informed and history.is_skipped(record.position):
                yield f"{record.position} came at record {index}, after the seek to {seek.position}"
                break


def unseen_dead_letter(history: History) -> Iterator[str]:
    seen = {record.position for _, record in history.found("saw")}
    for position in sorted(history.dead_letters - seen):
        yield f"{position} is a dead letter that the application never saw"


def healthy_dead_letter(history: History) -> Iterator[str]:
    seen = {record.position for _, record in history.found("saw")}
    failed = {record.position for _, record in history.found("saw") if record.fate in FAILURES}
    for position in sorted((history.dead_letters & seen) - failed):
        yield f"{position} is a dead letter that never failed in the application"


def uncounted_failure(history: History) -> Iterator[str]:
    """A failure uses an attempt, unless a disturbance loses its report. A crash can lose the report of its own start."""
    sights = [record for _, record in history.found("saw")]
    disturbances = len(history.found("outage", "seek", "kill", "leave", "release"))
    crashes = sum(record.fate == "crash" for record in sights)
    failures = Counter((record.position, record.attempt, record.fate) for record in sights if record.fate in FAILURES)
    for (position, attempt, fate), count in failures.items():
        if count > 1 + disturbances + (1 if fate == "crash" else crashes):
            yield f"{position} has failed {count} times as attempt {attempt}"


def replay(history: History) -> Iterator[str]:
    copied = {entry.number for entry in history.log if entry.replayed_for == history.subscription.name}
    for position in sorted(history.replayed):
        if history.entries[position].number not in copied:
            yield f"the dead letter of {position} was not replayed"
    for position in _seen(history):
        if history.is_for_another(history.entries[position]):
            yield f"{position} came, which is a replay for {history.entries[position].replayed_for}"


def filtered(history: History) -> Iterator[str]:
    for position in _seen(history):
        if not history.passes_filter(history.entries[position]):
            yield f"{position} came, although its kind is {history.entries[position].kind}"


def type_kept(history: History) -> Iterator[str]:
    kind = history.subscription.type
    for changed in sorted(history.types - {kind}):
        yield f"the type has become {changed}"
    if kind != "exclusive":
        for message in {record.message for _, record in history.found("refused")}:
            yield f"a consumer was refused: {message}"


CHECKS: dict[str, Callable[[History], Iterator[str]]] = {
    check.__name__: check
    for check in (
        missed,
        overtaken,
        overtaken_in_former_partition,
        reordered,
        repeated,
        after_block,
        after_seek,
        unseen_dead_letter,
        healthy_dead_letter,
        uncounted_failure,
        replay,
        filtered,
        type_kept,
    )
}


def violations(history: History) -> dict[str, list[str]]:
    """Returns the violations by the name of their check."""
    for _, record in history.found("saw"):
        entry = history.entries.get(record.position)
        if entry is None or entry.number != record.number:
            return {"missed": [f"event {record.number} came as {record.position}, where the log has {entry}"]}
    return {name: found for name, check in CHECKS.items() if (found := list(check(history)))}


def _keeps_order(history: History) -> bool:
    """Only `shared` has no order. A declared concurrency gives up that of one active consumer, except in an audit log."""
    subscription = history.subscription
    if subscription.is_ordered or subscription.is_audit_log or subscription.type == "key_shared":
        return True
    return subscription.type != "shared" and all(each.options.get("concurrency", 1) == 1 for each in subscription.consumers)


def _seen(history: History) -> list[Position]:
    return sorted({record.position for _, record in history.found("saw")})


def _is_superseded(history: History, index: int) -> bool:
    """Returns whether a slow consumer may have had this delivery in hand while the broker gave the event to another.

    That takes the end of a handler's lease, or a seek or an outage since the consumer's start or previous delivery.
    """
    sight = history.records[index]
    others: list[Record] = []
    for earlier in range(index - 1, -1, -1):
        record = history.records[earlier]
        if record.what == "saw" and record.pid == sight.pid and history.lane(record.position) == history.lane(sight.position):
            break
        if record.what == "launched" and record.pid == sight.pid:
            break
        if record.what == "saw" and record.position == sight.position:
            others.append(record)
        if others and record.what in ("seek", "sought", "outage", "recovered"):
            return True
    return history.subscription.has_handlers and any(other.attempt > sight.attempt for other in others)
