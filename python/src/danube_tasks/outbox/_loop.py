"""The relay's loop, on the I/O thread. Each iteration makes at most one transaction of each kind, for all topics together.

Invariant: a relay has claimed at most one batch of rows for a topic, and claims the next only when that one is finished.
"""

import asyncio
import math
import time
from collections import deque
from dataclasses import dataclass, field

from .._cluster import cancel
from .._errors import DanubeError
from .._messaging.backend import Backend
from .._messaging.publisher import MESSAGE_LEN_MAX
from .._transport.io import log, spawn
from ._plan import BATCH_LEN, CLAIM_ROWS, CLAIM_TOPICS, PARTS_MAX, Numbering, Polls, backoff_s, is_full, pause_s
from ._progress import Progress, printable
from ._sender import Choices, Sender
from ._store import Batch, Ending, Row, Store
from ._store_thread import StoreThread
from ._tracking import remaining_s

# The most batches that a relay has claimed at a time. A batch that waits for its next try has no payloads in memory.
HELD_MAX = 4_096
# The most batches, and the most bytes, that are being published at a time.
SENDING_MAX = 512
SENDING_LEN_MAX = 32 << 20
_LISTED_TOPICS = 256
# The most topics that can be in a backoff after the broker has refused their rows for now. Further topics are tried at each poll.
_PAUSED_TOPICS = 65_536
_PURGE_S = 10.0
# The interval between searches for refused rows to try again, and between the pages of one search, in seconds.
_REQUEUE_S = 5.0
_REQUEUE_PAGE_S = 1.0
# The least time for the last writes of a stopping relay, in seconds.
_RELEASE_S = 2.0
# The interval between warnings of one kind, in seconds.
_WARNING_S = 30.0
# How long a batch may fail before that is a warning, in seconds.
_PATIENCE_S = 5.0
# How long a topic's count of failures is remembered after its backoff has ended, in seconds.
_FORGET_S = 10.0


@dataclass(frozen=True)
class Settings:
    claim_s: float
    poll_s: float
    grace_s: float
    force: bool
    allows_quick_polls: bool


@dataclass(slots=True)
class _Held:
    """A batch that this relay has claimed. It waits for `ready_at`, is being sent, or has an outcome (`ending`) to write."""

    batch: Batch
    progress: Progress
    # Whether the topic probably has more rows, so that the relay polls as soon as this batch is finished.
    has_successor: bool
    ready_at: float = 0.0
    failures: int = 0
    sending: asyncio.Task[None] | None = None
    ending: Ending | None = None
    choices: Choices = field(default_factory=dict)
    since: float = field(default_factory=time.monotonic)

    @property
    def is_waiting(self) -> bool:
        return not (self.sending or self.ending)

    @property
    def size(self) -> int:
        return min(self.batch.size, MESSAGE_LEN_MAX)


@dataclass(frozen=True, slots=True)
class _Pause:
    """The backoff of a topic whose rows the broker has refused for now. They are not claimed again before `until`."""

    until: float
    failures: int


class RelayLoop:
    def __init__(self, store: Store, backend: Backend, settings: Settings) -> None:
        self._store, self._backend, self._settings = store, backend, settings
        self._thread = StoreThread(store)
        self._sender = Sender(backend, self._thread)
        self._numbering = Numbering()
        self._polls = Polls(settings.poll_s)
        self._held: dict[str, _Held] = {}
        self._paused: dict[str, _Pause] = {}
        # The topics that have a batch with an expired claim, which must be published before their waiting rows.
        self._orphaned: set[str] = set()
        # Where the listing of topics continues. It is empty between polls.
        self._next_topic = ""
        self._renew_at = self._take_over_at = self._purge_at = 0.0
        self._requeue_at = time.monotonic() + _REQUEUE_S
        # The id of the row after which the search for refused rows continues.
        self._requeue_after = 0
        # Asks the broker about the tasks of overdue rows. The next purge writes its result.
        self._checking: asyncio.Task[None] | None = None
        self._remaining_s: dict[int, float] = {}
        self._warned_at: dict[str, float] = {}
        self._has_work = asyncio.Event()
        self._is_stopping = False
        # Whether the last purge of old rows has succeeded. It is an idle relay's only write, and so reveals a read-only database.
        self._has_purged = False
        self._reports: deque[bool] = deque(maxlen=CLAIM_ROWS)
        self._is_report_posted = False

    def report(self, is_committed: bool) -> None:
        """Wakes the relay after this process has inserted or committed a row. It may be called on any thread."""
        self._reports.append(is_committed)
        if not self._is_report_posted:
            self._is_report_posted = True
            self._backend.io.post(self._has_work.set)

    def start(self) -> None:
        self._running = spawn(self._run())

    async def stop(self) -> None:
        """Stops the relay: waits for running publishes, and then completes or releases each claimed batch of rows."""
        self._is_stopping = True
        self._has_work.set()
        try:
            await asyncio.wait([self._running], timeout=self._settings.grace_s)
            await cancel(self._running, *filter(None, (self._checking, *(held.sending for held in self._held.values()))))
            async with asyncio.timeout(max(_RELEASE_S, self._settings.grace_s)):
                await self._release()
        except Exception as error:
            self._store.interrupt()
            log.warning("cannot release the outbox's claims, so they have to expire: %s", _describe(error))
        finally:
            self._thread.close()
            await self._backend.close()

    async def _release(self) -> None:
        for held in self._held.values():
            held.ending = held.progress.ending()
        while any(held.ending for held in self._held.values()):
            await self._finish()
        if self._held:
            await self._thread.call(self._store.renew, [held.batch.stamp for held in self._held.values()], 0.0)
        await self._thread.call(self._store.close)

    async def _run(self) -> None:
        failures, is_announced = 0, False
        while not (self._is_stopping and all(held.is_waiting for held in self._held.values())):
            self._has_work.clear()
            try:
                await self._turn()
            except Exception as error:
                if self._is_stopping:
                    return
                failures += 1
                self._warn("database", "cannot relay the outbox: %s; trying again", _describe(error))
                # The failed database call may have been a poll, or a claim of rows that committed anyway. So poll again, and look
                # for abandoned batches.
                self._polls.hurry(time.monotonic())
                self._take_over_at, is_announced = 0.0, False
                resume_at = time.monotonic() + backoff_s(failures)
                while not self._is_stopping and time.monotonic() < resume_at:
                    self._has_work.clear()
                    await self._sleep_until(resume_at)
                continue
            if not is_announced and self._has_purged:
                log.info("relaying the outbox")
                is_announced = True
            failures = 0
            if not self._is_stopping or any(held.sending for held in self._held.values()):
                await self._sleep_until(self._next_turn())

    async def _sleep_until(self, moment: float) -> None:
        timer = asyncio.get_running_loop().call_later(moment - time.monotonic(), self._has_work.set)
        try:
            await self._has_work.wait()
        finally:
            timer.cancel()

    def _next_turn(self) -> float:
        if any(held.ending for held in self._held.values()):
            return 0.0
        renew_at = self._renew_at if self._held else math.inf
        if self._is_stopping:
            return renew_at
        moments = [renew_at, self._take_over_at, self._purge_at, self._requeue_at]
        if self._may_claim():
            moments.append(0.0 if self._next_topic else self._polls.due)
        if self._has_capacity():
            moments += (held.ready_at for held in self._held.values() if held.is_waiting)
        return min(moments)

    async def _turn(self) -> None:
        await self._finish()
        if not self._held or time.monotonic() >= self._renew_at:
            await self._renew()
        if self._is_stopping:
            return
        if time.monotonic() >= self._take_over_at:
            await self._take_over()
        self._take_reports()
        if (self._next_topic or time.monotonic() >= self._polls.due) and self._may_claim():
            await self._claim()
        await self._start_sending()
        if time.monotonic() >= self._requeue_at:
            await self._requeue()
        if time.monotonic() >= self._purge_at:
            await self._purge()

    async def _requeue(self) -> None:
        requeued = await self._thread.call(self._store.requeue, self._requeue_after, CLAIM_ROWS)
        self._requeue_after = requeued.last_id
        self._requeue_at = time.monotonic() + (_REQUEUE_PAGE_S if requeued.last_id else _REQUEUE_S)
        if requeued.rows:
            self._polls.hurry(time.monotonic())

    async def _purge(self) -> None:
        self._purge_at = time.monotonic() + _PURGE_S
        self._paused = {topic: pause for topic, pause in self._paused.items() if time.monotonic() < pause.until + _FORGET_S}
        remaining, self._remaining_s = self._remaining_s, {}
        is_checking = self._checking and not self._checking.done()
        self._has_purged = False
        await self._thread.call(self._store.purge, remaining)
        self._has_purged = True
        # After a short list, further rows wait for the next purge, so that they are looked up together.
        if is_checking or 0 < len(remaining) < CLAIM_ROWS:
            return
        if overdue := await self._thread.call(self._store.overdue, CLAIM_ROWS):
            self._checking = spawn(self._check(overdue))

    async def _check(self, overdue: dict[int, str]) -> None:
        self._remaining_s = await remaining_s(self._backend.cluster, overdue)
        self._purge_at = 0.0
        self._has_work.set()

    def _take_reports(self) -> None:
        self._is_report_posted = False
        reports = [self._reports.popleft() for _ in range(len(self._reports))]
        if any(reports):
            self._polls.hurry(time.monotonic())
        if not all(reports):
            self._polls.inserted(time.monotonic(), reports.count(False))

    def _may_claim(self) -> bool:
        now = time.monotonic()
        unsent = sum(held.is_waiting and not held.failures and held.ready_at <= now for held in self._held.values())
        return len(self._held) + CLAIM_TOPICS <= HELD_MAX and unsent < CLAIM_TOPICS

    def _has_capacity(self) -> bool:
        sizes = [held.size for held in self._held.values() if held.sending]
        return len(sizes) < SENDING_MAX and sum(sizes) < SENDING_LEN_MAX

    async def _claim(self) -> None:
        began = time.monotonic()
        if not self._next_topic:
            self._polls.begin(began)
        listed = await self._thread.call(self._store.waiting_topics, self._next_topic, _LISTED_TOPICS)
        self._polls.listed(time.monotonic() - began)
        topics = self._choose_topics(listed)
        if not topics:
            return
        principal = await self._sender.principal()
        wants = {want.topic: want for want in self._numbering.wants(topics)}
        producer, claim_s = self._numbering.producer, self._settings.claim_s
        try:
            batches = await self._thread.call(self._store.claim, producer, principal, list(wants.values()), BATCH_LEN, claim_s)
        except Exception:
            # The claim may have committed, so the relay changes its producer name, and later takes over any batch under the old
            # one.
            self._numbering.rename()
            raise
        for batch in batches:
            stamp = batch.stamp
            self._numbering.use(batch)
            self._polls.found(stamp.last - stamp.first + 1)
            held = _Held(batch, Progress(stamp, is_taken_over=False), is_full(batch, wants[stamp.topic]), time.monotonic())
            self._held[stamp.topic] = held

    def _choose_topics(self, listed: list[str]) -> list[str]:
        """Returns the topics whose rows to claim, and saves the position at which the next listing of topics starts."""
        topics: list[str] = []
        for topic in listed:
            if len(topics) == CLAIM_TOPICS:
                self._next_topic = topic
                return topics
            if held := self._held.get(topic):
                held.has_successor = True
            elif (pause := self._paused.get(topic)) and time.monotonic() < pause.until:
                self._polls.hurry(pause.until)
            elif topic not in self._orphaned:
                topics.append(topic)
        self._next_topic = listed[-1] + "\x01" if len(listed) == _LISTED_TOPICS else ""
        return topics

    async def _take_over(self) -> None:
        former = list(self._numbering.former)
        # The query returns a batch once per producer name, so the limit is multiplied by `PARTS_MAX`. If it missed a batch with
        # an expired claim, newer rows of that topic would be published first.
        expired = await self._thread.call(self._store.expired, former, HELD_MAX * PARTS_MAX)
        self._take_over_at = time.monotonic() + self._settings.claim_s / 10
        principal = await self._sender.principal() if expired else ""
        chosen: dict[str, Batch] = {}
        self._orphaned = set()
        for batch in expired:
            topic = batch.stamp.topic
            held = self._held.get(topic)
            if batch.principal != principal and not self._settings.force:
                self._warn(
                    "principal",
                    "a batch for %r was claimed as %r, and this relay is %r; run a relay with that principal, "
                    "or `danube-tasks outbox relay --force`, which may store its tasks twice",
                    *(topic, batch.principal or "anonymous", principal or "anonymous"),
                )
            elif not held and topic not in chosen and len(chosen) < min(CLAIM_TOPICS, HELD_MAX - len(self._held)):
                chosen[topic] = batch
            elif not held or batch.stamp not in held.batch.stamp.parts():
                self._orphaned.add(topic)
        if chosen:
            stamps = [batch.stamp for batch in chosen.values()]
            for stamp in await self._thread.call(self._store.take_over, stamps, former, self._settings.claim_s):
                log.debug("taking over a batch of the outbox for %r", stamp.topic)
                self._held[stamp.topic] = _Held(chosen[stamp.topic], Progress(stamp, is_taken_over=True), True, time.monotonic())
            if self._orphaned:
                self._take_over_at = 0.0

    async def _renew(self) -> None:
        began = time.monotonic()
        if stamps := [held.batch.stamp for held in self._held.values()]:
            remaining = set(await self._thread.call(self._store.renew, stamps, self._settings.claim_s))
            for stamp in stamps:
                # A batch that has no rows left was finished by another relay.
                if stamp not in remaining and self._held[stamp.topic].is_waiting:
                    del self._held[stamp.topic]
        # Wait at least as long as this renewal took, so that slow renewals of claims do not starve the relay's other work.
        self._renew_at = max(began + self._settings.claim_s / 3, 2 * time.monotonic() - began)

    async def _start_sending(self) -> None:
        now = time.monotonic()
        ready = [held for held in self._held.values() if held.is_waiting and held.ready_at <= now]
        sizes = [held.size for held in self._held.values() if held.sending]
        chosen: list[_Held] = []
        total = sum(sizes)
        for held in sorted(ready, key=lambda held: held.ready_at)[: min(CLAIM_TOPICS, SENDING_MAX - len(sizes))]:
            if total < SENDING_LEN_MAX:
                chosen.append(held)
                total += held.size
        if chosen:
            found = await self._thread.call(self._store.read, [held.batch.stamp for held in chosen], MESSAGE_LEN_MAX)
            principal = await self._sender.principal()
            for held, rows in zip(chosen, found, strict=True):
                if held.batch.principal == principal or self._settings.force:
                    held.sending = spawn(self._send(held, rows))
                elif ending := held.progress.ending():
                    held.ending, held.progress.obstacle = ending, "the token now has another principal"
                else:
                    # The relay's principal has changed since it claimed the batch. Let the claim expire, so that a relay with the
                    # original principal can take over.
                    del self._held[held.batch.stamp.topic]
                    self._numbering.rename()

    async def _send(self, held: _Held, rows: list[Row]) -> None:
        progress = held.progress
        try:
            await self._sender.send(progress, rows, held.choices)
            held.ending = progress.ending()
        except Exception as error:
            progress.obstacle = _describe(error)
        held.sending = None
        if held.ending is None:
            self._repeat_later(held)
        self._has_work.set()

    def _repeat_later(self, held: _Held) -> None:
        held.failures += 1
        held.ready_at = time.monotonic() + backoff_s(held.failures)
        self._log_obstacle(held, held.failures)

    def _log_obstacle(self, held: _Held, failures: int) -> None:
        arguments = held.batch.stamp.topic, printable(held.progress.obstacle or "another relay has taken its batch over")
        if failures >= 5 or len(self._paused) >= CLAIM_TOPICS or time.monotonic() >= held.since + _PATIENCE_S:
            self._warn("publish", "the outbox's rows for %r wait: %s", *arguments)
        else:
            log.debug("the outbox's rows for %r wait: %s", *arguments)

    async def _finish(self) -> None:
        endings = [held.ending for held in self._held.values() if held.ending][:CLAIM_TOPICS]
        if not endings:
            return
        left = set(await self._thread.call(self._store.finish, endings))
        for ending in endings:
            topic = ending.stamp.topic
            held = self._held[topic]
            if ending.stamp in left:
                held.ending = None
                held.progress.lose_first_claim()
                self._repeat_later(held)
                continue
            del self._held[topic]
            self._after_finish(held, ending)

    def _after_finish(self, held: _Held, ending: Ending) -> None:
        stamp, now = ending.stamp, time.monotonic()
        if ending.stored and self._settings.allows_quick_polls and self._store.allows_quick_polls:
            self._polls.relayed(now)
        if ending.refused:
            text = "the outbox keeps %d refused rows for %r, and will try them again: %s; see `danube-tasks outbox status`"
            self._warn("refused", text, len(ending.refused), stamp.topic, next(iter(ending.refused.values())))
        earlier = self._paused.pop(stamp.topic, None)
        if held.progress.defers_rows and len(self._paused) < _PAUSED_TOPICS:
            failures = 1 + (earlier.failures if earlier and not ending.stored else 0)
            until = now + pause_s(failures, len(self._paused), has_stored=bool(ending.stored))
            self._paused[stamp.topic] = _Pause(until, failures)
            self._polls.hurry(until)
            self._log_obstacle(held, failures)
        elif not held.progress.defers_rows and (
            held.has_successor or len(ending.stored) + len(ending.refused) <= stamp.last - stamp.first
        ):
            self._polls.hurry(now)
        if stamp.topic in self._orphaned:
            self._take_over_at = 0.0

    def _warn(self, kind: str, text: str, *arguments: object) -> None:
        if time.monotonic() < self._warned_at.get(kind, -math.inf) + _WARNING_S:
            return log.debug(text, *arguments)
        self._warned_at[kind] = time.monotonic()
        log.warning(text, *arguments)


def _describe(error: Exception) -> str:
    text = printable(" ".join(str(error).split()))
    return text if isinstance(error, DanubeError) else f"{type(error).__name__}: {text}".removesuffix(": ")
