"""Checks that Python and TypeScript clients that were connected before a fault go on after it.

It knows nothing of the fault or the cluster. Import `Clients`, or run `python -m progress GRPC_URL HTTP_URL` from a test in
another language. Each line of standard input then starts a check, which prints a line of JSON or fails the program.
"""

import json
import os
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from brokers import TIMEOUT_S, Process, wait_until
from lab import POLL_S, Package

LANGUAGES = ("python", "typescript")
#: What each program must record for a message that it has sent after the fault.
STAGES = ("submitted", "worked", "finished", "published", "received")
#: How often a paused program records `idle`: each of its two senders does twice a second.
IDLE_RECORDS_PER_S = 4


def topics(name: str = "progress") -> dict[str, str]:
    """Returns the topics that the clients use, each with its intent. Create them first, to choose their brokers."""
    queues = [_queue(name, language) for language in LANGUAGES]
    return {queue: "task_queue" for queue in queues} | {f"{queue}-events": "event_stream" for queue in queues}


def _queue(name: str, language: str) -> str:
    return f"/default/{name}-{language}"


class Program(Process):
    """Runs `handlers/steady` on one package. A call that fails ends the program, and so the check."""

    def __init__(self, package: Package, name: str, grpc_url: str, http_url: str) -> None:
        super().__init__()
        self.label = f"{name} {package.name}"
        self._records = self.home / "records"
        self._records.touch()
        self.set_round("")
        variables = {"DANUBE_SERVICE_ADDR": grpc_url, "DANUBE_HTTP_ADDR": http_url}
        variables |= {"QUEUE": _queue(name, package.name), "RUN_DIRECTORY": str(self.home)}
        self.spawn([package.interpreter, package.home / f"steady{package.extension}"], {**os.environ, **variables})

    def set_round(self, text: str) -> None:
        (self.home / "next-round").write_text(text)
        (self.home / "next-round").replace(self.home / "round")

    def recorded(self, number: int) -> list[str]:
        """Returns what the program has recorded for a round. Pauses are round 0."""
        assert self.process.poll() is None, f"{self.label} has ended:\n{self.output()[-4000:]}"
        records = map(json.loads, self._records.read_text().split("\n")[:-1])
        return [record["what"] for record in records if record["round"] == number]


class Clients:
    """A submitter, a worker, a publisher and a subscriber in each language, for each address. They never restart."""

    def __init__(self, programs: Sequence[Program]) -> None:
        self._programs = programs
        self._round = 0

    @classmethod
    @contextmanager
    def start(cls, addresses: dict[str, tuple[str, str]]) -> Iterator["Clients"]:
        """`addresses` maps a name for `topics` to a broker's gRPC and HTTP URLs. The first `check` connects the senders."""
        with ExitStack() as stack:
            home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            packages = [Package(language, home / language) for language in LANGUAGES]
            yield cls(
                [stack.enter_context(Program(package, name, *urls)) for name, urls in addresses.items() for package in packages]
            )

    def pause(self) -> None:
        """Leaves all clients idle until the next check."""
        for program in self._programs:
            program.set_round("")

    def idle_for(self, seconds: int) -> None:
        """Waits until each paused program has run for this long. The time for which it is stalled does not count."""
        goals = {program: len(program.recorded(0)) + IDLE_RECORDS_PER_S * seconds for program in self._programs}
        wait_until(lambda: all(len(program.recorded(0)) >= goal for program, goal in goals.items()), "the programs have idled")

    def check(self) -> dict[str, dict[str, float]]:
        """Waits until messages that are sent from now on pass all stages. Returns the seconds until each, by program."""
        self._round += 1
        began = time.monotonic()
        seconds: dict[str, dict[str, float]] = {program.label: {} for program in self._programs}
        for program in self._programs:
            program.set_round(str(self._round))
        while waiting := [program for program in self._programs if len(seconds[program.label]) < len(STAGES)]:
            elapsed = round(time.monotonic() - began, 1)
            assert elapsed < TIMEOUT_S, "\n".join(
                f"{program.label} has reached only {seconds[program.label]}:\n{program.output()[-2000:]}" for program in waiting
            )
            for program in waiting:
                for stage in program.recorded(self._round):
                    seconds[program.label].setdefault(stage, elapsed)
            time.sleep(2 * POLL_S)
        return seconds


def main(grpc_url: str, http_url: str) -> None:
    with Clients.start({"progress": (grpc_url, http_url)}) as clients:
        for _ in sys.stdin:
            print(json.dumps(clients.check()), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
