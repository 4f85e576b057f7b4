"""Sends messages to a few sessions, each from several senders at once."""

import asyncio
import random
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from typing import Any

from danube_tasks import Client, named

from .session_checks import Note, Session
from .site import SESSIONS

#: This session ends only with its wave, so it can also take signals that start nothing.
LASTING = "lasting"
NAMES = (LASTING, "chat-1", "chat-2", "a/b@17 <ü> %2F")
SENDERS_PER_ROUND = 2
#: A sender sends at most so many messages until its fault has struck, and exactly so many afterwards.
MESSAGES_BEFORE_FAULT = 12
MESSAGES_AFTER_FAULT = 4
PAUSES_S = (0, 0, 0.02, 0.2, 0.8)
#: A sender waits while more messages than one of these are not applied. Otherwise no session would ever be idle.
BACKLOGS = (0, 3, 20)
POLL_S = 0.2
LISTING_INTERVAL_S = 0.5


class Senders:
    def __init__(self, client: Client, read_records: Callable[[], None]) -> None:
        self.client = client
        self.sessions = {name: Session(name) for name in NAMES}
        self._read_records = read_records
        self._applied: dict[str, set[str]] = {name: set() for name in NAMES}

    def add_note(self, name: str, note: Note) -> None:
        self.sessions[name].notes.append(note)
        if note.what == "applied":
            self._applied[name].add(note.value["id"])

    async def play_round(self, number: int, has_struck: asyncio.Event, dice: random.Random) -> None:
        session = self.sessions[dice.choice(NAMES)]
        async with asyncio.TaskGroup() as group:
            for sender in range(SENDERS_PER_ROUND):
                group.create_task(self._talk(session, f"{number}.{sender}", has_struck, random.Random(dice.random())))

    async def finish_wave(self, rounds: int) -> None:
        """Ends each session. It waits for the earlier messages first, because a new one could wake a stranded session."""
        for session in self.sessions.values():
            await self._until_applied(session)
        for session in self.sessions.values():
            await self._send_with_start(session, {"id": f"closer/{rounds}", "next": "end"}, "1d")
            await self._until_applied(session)
            for chain in session.chains() - session.results.keys():
                session.results[chain] = await self.client.result(chain)
            await self._until(partial(_has_run_deferred_tasks, session))

    async def watch_names(self) -> None:
        """A listing is no snapshot. Two tasks were unfinished at the same time if the next listing has both too."""
        suspects: dict[str, set[str]] = {}
        while True:
            unfinished = defaultdict(set)
            for info in await self.client.tasks(SESSIONS, limit=1000):
                unfinished[info.task_name].add(info.id)
            for name, tasks in suspects.items():
                if len(both := tasks & unfinished[name]) > 1:
                    self.sessions[name].listed_together |= both
            suspects = {name: unfinished[name] for name in NAMES if len(unfinished[name]) > 1}
            await asyncio.sleep(0 if suspects else LISTING_INTERVAL_S)

    async def _talk(self, session: Session, sender: str, has_struck: asyncio.Event, dice: random.Random) -> None:
        async def send(number: int) -> None:
            await self._until_applied(session, backlog)
            await asyncio.sleep(dice.choice(PAUSES_S))
            [following] = dice.choices(["stay", "continue", "end"], [20, 1, 0] if targets else [4, 1, 1])
            message = {"id": f"{sender}/{number}", "next": following}
            if targets:
                await self.client.signal(dice.choice(targets), "message", message)
                self._note_accepted(session, message)
            else:
                await self._send_with_start(session, message, dice.choice(["20ms", "200ms", "1d"]))

        backlog = dice.choice(BACKLOGS)
        targets = []
        if session.name == LASTING:
            data = {"session": LASTING, "opener": None, "idle": "1d"}
            targets = [named(SESSIONS, LASTING), await self.client.submit(SESSIONS, data, task_name=LASTING, restart=True)]
        sent = 0
        while sent < MESSAGES_BEFORE_FAULT and not has_struck.is_set():
            await send(sent)
            sent += 1
        await has_struck.wait()
        for number in range(sent, sent + MESSAGES_AFTER_FAULT):
            await send(number)

    async def _send_with_start(self, session: Session, message: dict[str, Any], idle: str) -> None:
        data = {"session": session.name, "opener": message["id"], "idle": idle}
        await self.client.signal(named(SESSIONS, session.name), "message", message, start=data)
        self._note_accepted(session, message)

    def _note_accepted(self, session: Session, message: dict[str, Any]) -> None:
        self._read_records()
        session.accepted[message["id"]] = len(session.notes)

    async def _until_applied(self, session: Session, backlog: int = 0) -> None:
        await self._until(lambda: len(session.accepted) - len(self._applied[session.name]) <= backlog)

    async def _until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            await asyncio.sleep(POLL_S)
            self._read_records()


def _has_run_deferred_tasks(session: Session) -> bool:
    return session.chains() == {note.chain for note in session.notes if note.what == "deferred"}
