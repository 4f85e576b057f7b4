"""The scheduler under random events, against a model of the brokers and handlers. No broker runs."""

import math
import os
import random
import unittest
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from danube_tasks._workers.scheduler import Phase, Scheduler, Ticket
from danube_tasks._workers.slots import WITHDRAW_S, Action, Effect, Member, Place, Slots

SEEDS = int(os.environ.get("SEEDS", "200"))


@dataclass(eq=False)
class Task:
    is_suspect: bool
    # The task that the handler submits and waits for, and whether it does so by polling.
    child: "Task | None" = None
    polls: bool = False
    is_submitted: bool = False
    is_done: bool = False


@dataclass(eq=False)
class Broker:
    """The broker's side of a place. Both directions keep their order."""

    place: Place
    backlog: deque[Task]
    credit: int = 0
    is_watched: bool = False
    requests: deque[Effect] = field(default_factory=deque)
    responses: deque[Callable[[], None]] = field(default_factory=deque)
    in_transit: deque[Task] = field(default_factory=deque)


@dataclass(eq=False)
class Attempt:
    task: Task
    backlog: deque[Task]
    is_standby: bool
    has_begun: bool = False
    is_waiting: bool = False
    is_blocked: bool = False
    request: Action | None = None

    @property
    def is_executing(self) -> bool:
        return self.has_begun and not self.is_waiting and not self.is_blocked


class World:
    """One process. The last worker has no pool and a slot for each subtask, so that waiting alone never deadlocks."""

    def __init__(self, seed: int) -> None:
        self.random, self.scheduler, self.now = random.Random(seed), Scheduler(), 1.0
        self.has_faults = self.random.random() < 0.5
        self.pool = Slots(self.random.randint(1, 4), is_pooled=True)
        self.members = [Member(self.pool, self.random.randint(1, 4)) for _ in range(self.random.randint(0, 3))]
        sizes = [self.random.randint(1, 5) for _ in range(self.random.randint(0, 2))]
        self.members += [Member(Slots(size), size) for size in (*sizes, 4)]
        self.brokers: dict[Place, Broker] = {}
        self.attempts: dict[Ticket, Attempt] = {}
        self.tasks: list[Task] = []
        self.is_plan_due = True
        for member in self.members:
            self.scheduler.add(member)
            for _ in range(self.random.randint(1, 3)):
                self.connect(member, deque())

    def change(self) -> Scheduler:
        self.is_plan_due = True
        return self.scheduler

    def connect(self, member: Member, backlog: deque[Task]) -> None:
        place = Place(member)
        self.brokers[place] = Broker(place, backlog)
        self.change().open(place)

    def submit(self) -> None:
        broker = self.random.choice(list(self.brokers.values()))
        task = Task(self.random.random() < 0.3, is_submitted=True)
        member = broker.place.member
        if member is not self.members[-1] and member.slots is not self.pool and self.random.random() < 0.5:
            task.child, task.polls = Task(self.random.random() < 0.5), self.random.random() < 0.3
        self.tasks.append(task)
        broker.backlog.append(task)

    def steps(self) -> list[Callable[[], None]]:
        steps: list[Callable[[], None]] = [self.plan] if self.is_plan_due else []
        for broker in self.brokers.values():
            if broker.requests:
                steps.append(partial(self.serve, broker))
            if broker.backlog and (broker.credit or broker.is_watched):
                steps.append(partial(self.offer, broker))
            if broker.responses:
                steps.append(lambda responses=broker.responses: responses.popleft()())
        for ticket, attempt in self.attempts.items():
            if attempt.request:
                steps.append(partial(self.confirm, ticket))
            child = attempt.task.child
            if attempt.is_executing:
                steps.append(partial(self.execute, ticket))
            elif attempt.is_waiting and child and (child.is_done or (attempt.task.polls and self.random.random() < 0.1)):
                steps.append(partial(self.end_wait, ticket, child.is_done))
        return steps

    def serve(self, broker: Broker) -> None:
        action, place, messages = broker.requests.popleft()
        if action is Action.GRANT:
            broker.credit += messages
        elif action is Action.WATCH:
            broker.is_watched = True
        else:
            broker.credit = 0
            broker.responses.append(lambda: self.change().withdrawn(place))

    def offer(self, broker: Broker) -> None:
        if broker.credit:
            broker.credit -= 1
            broker.in_transit.append(broker.backlog.popleft())
            broker.responses.append(partial(self.deliver, broker))
        else:
            broker.is_watched = False
            broker.responses.append(lambda: self.change().demanded(broker.place, self.now))

    def deliver(self, broker: Broker) -> None:
        task = broker.in_transit.popleft()
        ticket = Ticket(broker.place, task.is_suspect, is_releasable=True)
        self.attempts[ticket] = Attempt(task, broker.backlog, is_standby=task.is_suspect)
        if self.scheduler.deliver(ticket):
            self.run(ticket)
        else:
            self.change()

    def confirm(self, ticket: Ticket) -> None:
        attempt = self.attempts[ticket]
        attempt.is_standby, attempt.request = attempt.request is Action.STANDBY, None
        self.change().confirmed(ticket, self.now)

    def execute(self, ticket: Ticket) -> None:
        attempt = self.attempts[ticket]
        if (child := attempt.task.child) and not child.is_done:
            if not child.is_submitted:
                child.is_submitted = True
                brokers = [broker for broker in self.brokers.values() if broker.place.member is self.members[-1]]
                self.random.choice(brokers).backlog.append(child)
            attempt.is_waiting = True
            self.change().begin_wait(ticket)
        else:
            self.attempts.pop(ticket).task.is_done = True
            self.change().end(ticket)

    def end_wait(self, ticket: Ticket, has_result: bool) -> None:
        attempt = self.attempts[ticket]
        attempt.is_waiting, attempt.is_blocked = False, not self.change().end_wait(ticket, has_result)

    def run(self, ticket: Ticket) -> None:
        attempt, member = self.attempts[ticket], ticket.place.member
        assert not attempt.has_begun and not attempt.is_standby and not member.is_closing
        attempt.has_begun = True
        begun = [other.place.member for other, it in self.attempts.items() if it.has_begun]
        assert begun.count(member) <= member.concurrency
        assert sum(other.slots is member.slots for other in begun) <= member.slots.capacity

    def give_back(self, ticket: Ticket) -> None:
        attempt = self.attempts.pop(ticket)
        attempt.backlog.appendleft(attempt.task)

    def plan(self) -> None:
        self.is_plan_due = False
        for effect in self.scheduler.plan(self.now):
            action, target, _ = effect
            if isinstance(target, Place):
                self.brokers[target].requests.append(effect)
            elif action is Action.RUN:
                self.run(target)
            elif target not in self.attempts:
                assert target.phase is Phase.ENDED
            elif action is Action.RELEASE:
                assert not self.attempts[target].has_begun
                self.give_back(target)
            elif action is Action.CONTINUE:
                self.attempts[target].is_blocked = False
            else:
                assert self.attempts[target].request is None
                self.attempts[target].request = action
        self.check_holdings()

    def check_holdings(self) -> None:
        unstarted = [ticket for ticket, attempt in self.attempts.items() if not attempt.has_begun]
        assert all(ticket.runs_alone for ticket in unstarted)
        assert sum(ticket.runs_alone and ticket.place.member.slots is not self.pool for ticket in unstarted) <= 1
        if self.has_faults:
            return
        for slots in {member.slots for member in self.members}:
            brokers = [broker for broker in self.brokers.values() if broker.place.member.slots is slots]
            held = sum(ticket.place.member.slots is slots for ticket in self.attempts)
            assert held + sum(broker.credit + len(broker.in_transit) for broker in brokers) <= slots.capacity

    def check_isolation(self) -> None:
        local = [attempt for ticket, attempt in self.attempts.items() if ticket.place.member.slots is not self.pool]
        for suspect in (attempt for attempt in local if attempt.task.is_suspect and attempt.has_begun):
            if suspect.is_executing or not suspect.is_standby:
                others = [attempt for attempt in local if attempt is not suspect]
                assert not any(other.has_begun and (other.is_executing or not other.is_standby) for other in others)
                brokers = [it for it in self.brokers.values() if it.place.member.slots is not self.pool]
                assert not any(broker.credit or broker.in_transit for broker in brokers)
        assert not any(attempt.is_executing and attempt.is_standby for attempt in local)

    def fault(self) -> None:
        choice, tickets = self.random.randrange(6), list(self.attempts)
        pooled = [ticket for ticket in tickets if ticket.place.member.slots is self.pool and self.attempts[ticket].has_begun]
        if choice == 0:
            broker = self.disconnect(self.random.choice(list(self.brokers)))
            self.connect(broker.place.member, broker.backlog)
        elif choice == 1 and tickets:
            self.give_back(lost := self.random.choice(tickets))
            self.change().end(lost)
        elif choice == 2:
            self.change().resize(self.pool, self.random.randint(len(pooled), 4))
        elif choice == 3 and pooled:
            attempt = self.attempts[pooled[0]]
            attempt.has_begun = False
            self.change().resize(self.pool, self.pool.capacity - 1)
            self.change().put_back(pooled[0])
        elif choice == 4:
            self.advance(WITHDRAW_S)
        elif choice == 5 and self.random.random() < 0.2 and len(self.members) > 1:
            self.change().stop(self.random.choice(self.members[:-1]))

    def disconnect(self, place: Place) -> Broker:
        broker = self.brokers.pop(place)
        broker.backlog.extend(broker.in_transit)
        self.change().close(place)
        return broker

    def advance(self, seconds: float) -> None:
        self.now += seconds
        self.is_plan_due = self.is_plan_due or self.now >= self.scheduler.deadline

    def step(self) -> bool:
        """Returns False if nothing can happen any more."""
        if steps := self.steps():
            self.random.choice(steps)()
            self.advance(0.0005)
        elif self.scheduler.deadline < math.inf:
            self.now = max(self.now, self.scheduler.deadline)
            self.change()
        else:
            return False
        self.check_isolation()
        return True

    def play(self) -> None:
        for _ in range(150):
            if self.random.random() < 0.12:
                self.submit()
            if self.has_faults and self.random.random() < 0.1:
                self.fault()
            self.step()
        self.change().resize(self.pool, 4 if self.has_faults else self.pool.capacity)
        assert not all(self.step() for _ in range(50_000)), "it never comes to rest"
        assert not any(broker.backlog for broker in self.brokers.values() if not broker.place.member.is_closing)
        assert all(ticket.place.member.is_closing and not attempt.has_begun for ticket, attempt in self.attempts.items())
        for slots in {member.slots for member in self.members if not member.is_closing}:
            assert slots.credit and not slots.running, "an idle worker has no credit"
        for member in self.members:
            self.scheduler.remove(member)
        assert not self.scheduler.tickets and not any(member.running or member.credit for member in self.members)


class Scheduling(unittest.TestCase):
    def test_slots_and_isolation_hold_and_every_task_ends_under_random_events(self) -> None:
        for seed in range(SEEDS):
            try:
                World(seed).play()
            except Exception as error:
                error.add_note(f"seed {seed}")
                raise

    def test_one_worker_at_one_broker_only_grants(self) -> None:
        scheduler, place = self.one_place(3)
        ticket = Ticket(place, runs_alone=False, is_releasable=True)
        self.assertTrue(scheduler.deliver(ticket))
        scheduler.end(ticket)
        self.assertEqual(scheduler.plan(0), [Effect(Action.GRANT, place, 1)])

    def test_after_several_suspects_a_worker_asks_for_one_task_until_an_ordinary_one_arrives(self) -> None:
        scheduler, place = self.one_place(3)
        first, *others = [Ticket(place, runs_alone=True, is_releasable=True) for _ in range(3)]
        for ticket in (first, *others):
            scheduler.deliver(ticket)
        self.assertEqual(scheduler.plan(0), [*(Effect(Action.RELEASE, other) for other in others), Effect(Action.START, first)])
        scheduler.end(first)
        self.assertEqual(scheduler.plan(0), [Effect(Action.GRANT, place, 1)])
        scheduler.deliver(ordinary := Ticket(place, runs_alone=False, is_releasable=True))
        self.assertEqual(scheduler.plan(0), [Effect(Action.RUN, ordinary), Effect(Action.GRANT, place, 2)])

    def test_a_silent_broker_does_not_keep_a_slot_from_another(self) -> None:
        scheduler, silent = self.one_place(1)
        scheduler.open(busy := Place(silent.member))
        scheduler.demanded(busy, 0)
        self.assertIn(Effect(Action.WITHDRAW, silent), scheduler.plan(0))
        self.assertIn(Effect(Action.GRANT, busy, 1), scheduler.plan(scheduler.deadline))

    def test_a_message_that_cannot_be_released_waits_for_the_end_of_an_isolation(self) -> None:
        scheduler, place = self.one_place(2)
        scheduler.deliver(suspect := Ticket(place, runs_alone=True, is_releasable=True))
        scheduler.deliver(message := Ticket(place, runs_alone=False, is_releasable=False))
        self.assertEqual(scheduler.plan(0), [Effect(Action.START, suspect)])
        scheduler.end(suspect)
        self.assertIn(Effect(Action.RUN, message), scheduler.plan(0))

    def one_place(self, concurrency: int) -> tuple[Scheduler, Place]:
        scheduler, place = Scheduler(), Place(Member(Slots(concurrency), concurrency))
        scheduler.add(place.member)
        scheduler.open(place)
        self.assertEqual(scheduler.plan(0), [Effect(Action.GRANT, place, concurrency)])
        return scheduler, place
