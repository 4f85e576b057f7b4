"""A wave runs many stories side by side on two new deployments, so that they share each disturbance."""

import random
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, field
from itertools import cycle, repeat
from pathlib import Path

from .client import Refused
from .deployments import Cluster, Standalone
from .disturbances import DISTURBANCES
from .side import Side, Stuck
from .story import Difference, Skip, Step, Story

THREADS = 24
DUTY_WEIGHT = 8


@dataclass
class Script:
    kind: type[Story]
    seed: int
    #: The steps before each disturbance, and those after the last.
    chapters: list[list[Step]] = field(default_factory=list)
    #: Operations that a new story prefers until they have succeeded, so that a short run has even the rare ones.
    duties: list[str] = field(default_factory=list)


def new_scripts(kinds: list[type[Story]], generator: random.Random) -> list[Script]:
    scripts = [Script(kind, generator.getrandbits(32)) for kind in kinds]
    for kind in set(kinds):
        for name, script in zip(kind.operations(), cycle(each for each in scripts if each.kind is kind)):
            script.duties.append(name)
    return scripts


@dataclass
class Failure:
    script: Script
    disturbances: list[str]
    #: Equal for failures that probably have one cause.
    symptom: str
    details: str
    transcript: list[str]


@dataclass
class Totals:
    counts: Counter[str] = field(default_factory=Counter)
    seconds: Counter[str] = field(default_factory=Counter)
    #: The calls and the stories' operations that have succeeded on the cluster.
    succeeded: set[str] = field(default_factory=set)

    def __str__(self) -> str:
        counts = ", ".join(f"{count} {name}" for name, count in self.counts.items())
        return f"{counts}; seconds: " + ", ".join(f"{name} {seconds:.0f}" for name, seconds in self.seconds.items())


class Player:
    """Plays a script, or makes one up if it has no chapters."""

    def __init__(self, script: Script, story: Story, disturbances: list[str], chapter_len: int) -> None:
        self.script = script
        self.story = story
        self.disturbances = disturbances
        self.chapter_len = chapter_len
        self.played = Script(script.kind, script.seed)
        self.random = random.Random(script.seed)
        # Uneven weights give each story a few features that it uses heavily.
        self.weights = {name: weight * self.random.choice([0.3, 1, 1, 3]) for name, weight in story.operations().items()}
        self.succeeded: set[str] = set()
        self.failure: Failure | None = None

    def play_chapter(self, number: int) -> None:
        if self.failure:
            return
        if self.story.transcript:
            self.story.transcript.append(f"=== {self.disturbances[number - 1]} ===")
        self.story.has_written = False
        self.story.chapter_times.append(time.time())
        for side in self.story.sides:
            side.entry = self.random.randrange(3)
        self.played.chapters.append([])
        try:
            if not self.script.chapters:
                self.improvise(number)
            elif number < len(self.script.chapters):
                for step in self.script.chapters[number]:
                    self.play(step)
        except (Difference, Stuck, Refused) as error:
            symptom = error.field if isinstance(error, Difference) else type(error).__name__
            symptom = symptom or self.played.chapters[-1][-1].operation
            self.failure = Failure(self.played, self.disturbances[:number], symptom, str(error), self.story.transcript)

    def improvise(self, number: int) -> None:
        if number == 0:
            self.play(self.step("begin"))
        elif self.random.random() < 0.5:
            # Not always, because a read loads the topic, and a write must also work without that.
            self.play(self.step("observe"))
        length = self.random.randint(1, 2 * self.chapter_len)
        while len(self.played.chapters[-1]) < length:
            duties = set(self.script.duties) - self.succeeded
            weights = [weight + DUTY_WEIGHT * (name in duties) for name, weight in self.weights.items()]
            self.play(self.step(*self.random.choices(list(self.weights), weights)))
        if number == len(self.disturbances):
            self.play(self.step("end"))

    def step(self, operation: str) -> Step:
        return Step(operation, self.random.getrandbits(32))

    def play(self, step: Step) -> None:
        self.played.chapters[-1].append(step)
        requests = self.story.requests
        try:
            self.story.run(step)
            if not self.story.was_refused:
                self.succeeded.add(step.operation)
        except Skip:
            if self.story.requests == requests:
                self.played.chapters[-1].pop()

    def add_to(self, totals: Totals) -> None:
        totals.counts["stories"] += 1
        totals.counts["operations"] += sum(map(len, self.played.chapters))
        totals.counts["compared responses"] += self.story.requests
        totals.counts["late reads"] += self.story.late_reads
        totals.succeeded.update(map(self.story.coverage_name, self.succeeded))


def run_wave(scripts: list[Script], disturbances: list[str], totals: Totals, chapter_len: int = 0) -> list[Failure]:
    """A failover or a move hits the broker with the most topics. In a replay it hits each broker, so that no story escapes."""
    named = {f"s{number:03}": script for number, script in enumerate(scripts)}
    mqtt = {"topic_mappings": [mapping for name, script in named.items() for mapping in script.kind.mqtt_mappings(name)]}
    with (
        closing(Standalone(mqtt=mqtt)) as standalone,
        closing(Cluster(totals.succeeded, mqtt=mqtt)) as cluster,
        ThreadPoolExecutor(THREADS) as pool,
    ):
        players = [
            Player(script, script.kind(name, [Side(standalone), Side(cluster)]), disturbances, chapter_len)
            for name, script in named.items()
        ]
        try:
            standalone.start()
            cluster.start()
            for number, disturbance in enumerate([*disturbances, None]):
                started = time.monotonic()
                list(pool.map(Player.play_chapter, players, repeat(number)))
                totals.seconds["stories"] += time.monotonic() - started
                if disturbance:
                    started = time.monotonic()
                    victims = sorted(cluster.brokers, key=lambda broker: -len(cluster.topics_of(broker)))
                    DISTURBANCES[disturbance](cluster, victims if scripts[0].chapters else victims[:1])
                    totals.seconds[disturbance] += time.monotonic() - started
                    totals.counts["disturbances"] += 1
        except Exception:
            directory = Path(tempfile.mkdtemp(prefix="twins-logs-"))
            standalone.save_logs(directory)
            cluster.save_logs(directory)
            print(f"the brokers' logs are in {directory}", file=sys.stderr)
            raise
    for player in players:
        player.add_to(totals)
    return [player.failure for player in players if player.failure]
