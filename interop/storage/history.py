"""What the clients of one topic were promised while its brokers came and went, and the judge of that.

Every message is tried once only, by a producer that waits for each answer. So one that was acknowledged is in the log once,
one whose answer never came is there at most once, and nothing else is there. Where a level may lose its tail, the
bound is judged by the order of events and not by the machine's speed: a broker that takes a message says by that, that
all which it had answered more than the bound before is safe.
"""

import collections
import dataclasses
import functools


@dataclasses.dataclass(frozen=True)
class Answered:
    """A call that a broker has answered with yes: in which round, and when it was made and answered."""

    round: int
    asked: float
    answered: float


class History:
    """Clients add to it from their threads, each under keys of its own."""

    def __init__(self, may_lose=None):
        # Seconds of its tail that a lost machine may take along, if any.
        self.may_lose = may_lose
        self.tried = collections.Counter()
        # By producer and sequence number.
        self.published = {}
        # Round, offset and message of each delivery, and the ack if that was answered.
        self.delivered = []

    def judge(self, log, rest, wiped):
        """What is wrong, in sentences. `log` has offset and message of all that the topic has in the end, `rest` the offsets
        that the subscription still has; `wiped` says of each round whether its machine was lost."""
        found = [message for _, message in log]
        if any(before >= after for (before, _), (after, _) in zip(log, log[1:])):
            yield "offsets do not grow"
        for name in {name for name, _ in found}:
            numbers = [number for of, number in found if of == name]
            if numbers != sorted(set(numbers)) or numbers[-1] >= self.tried[name]:
                yield f"messages of {name} are out of order, there twice, or invented"
        for message, call in self.lost(log):
            if not self.is_excused(call, wiped):
                yield f"{message} was acknowledged in round {call.round} and is lost"
        at, acks = dict(log), {}
        again = [(round, offset) for round, offset, _, _ in self.delivered] + [(None, offset) for offset in rest]
        for turn, (round, offset, message, ack) in enumerate(self.delivered):
            if at.setdefault(offset, message) != message:
                yield f"offset {offset} was {message} in round {round}, and is {at[offset]} too"
            if ack:
                acks[offset] = acks.get(offset, []) + [(turn, ack)]
        for turn, (round, offset) in enumerate(again):
            for before, ack in acks.get(offset, []):
                if before < turn and (ack.round == round or not self.is_excused(ack, wiped)):
                    yield f"offset {offset} came again after its ack in round {ack.round}"
        for offset in {offset for offset, _ in log} - {offset for _, offset in again}:
            yield f"offset {offset} never came to the consumer"

    def lost(self, log):
        """Messages that were acknowledged and are not there, with their calls."""
        found = {message for _, message in log}
        return [(message, call) for message, call in self.published.items() if message not in found]

    def is_excused(self, call, wiped):
        """Whether the level allows that what this call did has gone with a machine."""
        # A broker that starts again with its disk may be lost before it has shipped what the one before it took.
        if self.may_lose is None or not any(wiped[call.round:call.round + 2]):
            return False
        rounds = [call.round] if wiped[call.round] else [call.round, call.round + 1]
        return all(self.last_taken.get(round, call.answered) - call.answered <= self.may_lose for round in rounds)

    @functools.cached_property
    def last_taken(self):
        """By round, when the last message was sent that its broker took."""
        return {call.round: call.asked for call in sorted(self.published.values(), key=lambda call: call.asked)}
