"""The application and the relay. Each sends itself a signal when it reaches the stage that its plan names."""

import json
import logging
import os
import random
import threading
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psycopg
from danube_tasks import SyncClient, outbox
from danube_tasks.outbox._postgres import PostgresStore
from danube_tasks.outbox._psycopg import store_at
from danube_tasks.outbox._store import Batch, Ending, Row, Stamp, Stored

#: The topics that exist from the start, and their partitions.
TOPICS = {"/default/plain": 0, "/default/other": 0, "/default/partitioned": 3}
#: How often the application begins to use a topic that a relay must create.
NEW_TOPIC_S = 5
CLAIM_S = 1.0
APPLICATION_NAME = "application"

APPLICATION_STAGES = ("before a commit", "during a commit", "after a commit", "before a rollback")
RELAY_STAGES = (
    "during a claim",
    "after a claim",
    "before a publish",
    "during a publish",
    "after a publish",
    "during a finish",
    "after a finish",
    "after a takeover",
    "after a repeat",
)


@dataclass
class Plan:
    seed: int
    database: str
    log: Path
    #: With None, the process gets no signal.
    stage: str | None = None
    signal: int = 0
    #: How often it passes the stage first.
    passes: int = 0

    def reach(self, stage: str, within_s: float = 0) -> None:
        """Sends the signal now, or at a random time within `within_s`."""
        if stage != self.stage:
            return
        self.passes -= 1
        if self.passes != -1:
            return
        if within_s:
            threading.Timer(random.uniform(0, within_s), os.kill, [os.getpid(), self.signal]).start()
        else:
            os.kill(os.getpid(), self.signal)

    def begin(self) -> None:
        random.seed(self.seed)
        with self.log.open("a") as log:
            os.dup2(log.fileno(), 2)
        logging.basicConfig(level=logging.INFO, format="%(asctime)s %(process)d %(levelname)s %(message)s")


def run_application(plan: Plan) -> None:
    plan.begin()
    connection = psycopg.connect(plan.database, application_name=APPLICATION_NAME)
    # Its transactions stay open while rows with later ids are committed and relayed.
    late = psycopg.connect(plan.database, application_name=APPLICATION_NAME)
    while True:
        for _ in range(random.choice([1, 1, 2, 5])):
            place_order(connection)
        if random.random() < 0.1:
            with connection.transaction(force_rollback=True):
                place_order(connection)
        if random.random() < 0.25:
            plan.reach("before a rollback")
            connection.rollback()
        else:
            plan.reach("before a commit")
            plan.reach("during a commit", 0.001)
            connection.commit()
            plan.reach("after a commit")
        if random.random() < 0.05:
            late.commit()
            place_order(late)
        time.sleep(random.uniform(0, 0.05))


def place_order(connection: psycopg.Connection) -> None:
    topic = random.choice([*TOPICS, *TOPICS, f"/default/new-{int(time.time() / NEW_TOPIC_S)}"])
    token = f"{random.getrandbits(64):x}"
    is_tracked = random.random() < 0.3
    if random.random() < 0.7:
        ticket = outbox.submit(connection, topic, token, track=is_tracked)
    else:
        insert = "INSERT INTO danube_outbox (topic, key, payload, track) VALUES (%s, %s, %s, %s) RETURNING ticket::text"
        key = random.choice([None, token[:1]])
        [[ticket]] = connection.execute(insert, [topic, key, json.dumps(token).encode(), is_tracked])
    connection.execute("INSERT INTO orders VALUES (%s, %s, %s, %s)", [ticket, topic, token, is_tracked])


class StagedStore(PostgresStore):
    """Tells the plan how far the relay has come."""

    def __init__(self, plan: Plan) -> None:
        super().__init__(store_at(plan.database)._connect)
        self.plan = plan
        self.taken_over: set[Stamp] = set()
        self.committing = ""

    def _execute(self, sql: str, *parameters: object) -> list[Any]:
        if sql == "COMMIT":
            # With the transaction's locks held, or with its commit on the way.
            self.plan.reach(self.committing, random.choice([0, 0.001]))
            self.committing = ""
        return super()._execute(sql, *parameters)

    def claim(self, *arguments: Any) -> list[Batch]:
        self.committing = "during a claim"
        if batches := super().claim(*arguments):
            self.plan.reach("after a claim")
        return batches

    def take_over(self, *arguments: Any) -> list[Stamp]:
        if stamps := super().take_over(*arguments):
            self.taken_over.update(stamps)
            self.plan.reach("after a takeover")
        return stamps

    def read(self, *arguments: Any) -> list[list[Row]]:
        rows = super().read(*arguments)
        self.plan.reach("before a publish")
        self.plan.reach("during a publish", 0.015)
        return rows

    def finish(self, endings: Sequence[Ending]) -> list[Stamp]:
        if not (stored := {ending.stamp for ending in endings if ending.stored}):
            return super().finish(endings)
        if stored & self.taken_over:
            self.plan.reach("after a repeat")
        self.plan.reach("after a publish")
        self.committing = "during a finish"
        left = super().finish(endings)
        self.plan.reach("after a finish")
        return left


class RenumberingStore(StagedStore):
    """A planted bug: the rows of an expired claim wait again, and so get new numbers."""

    def take_over(self, *arguments: Any) -> list[Stamp]:
        self.finish([Ending(stamp) for stamp in super().take_over(*arguments)])
        return []


class HastyStore(StagedStore):
    """A planted bug: rows are deleted before they are published."""

    def read(self, stamps: Sequence[Stamp], *arguments: Any) -> list[list[Row]]:
        batches = PostgresStore.read(self, stamps, *arguments)
        for stamp, rows in zip(stamps, batches, strict=True):
            PostgresStore.finish(self, [Ending(stamp, {row.sequence: Stored("unknown") for row in rows})])
        self.plan.reach("before a publish")
        return batches


BUGS = {"renumber": RenumberingStore, "delete-early": HastyStore}


def run_relay(plan: Plan, store: type[StagedStore], broker: str, poll_s: float) -> None:
    plan.begin()
    with outbox.Relay(store(plan), SyncClient(broker), claim=CLAIM_S, poll=poll_s):
        threading.Event().wait()
