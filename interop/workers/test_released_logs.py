"""Step logs that a release's packages and broker have written replay in each kind of handler, under both decorators."""

import asyncio
import gzip
import json
import logging
import random
import subprocess
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from lab import Package
from replays.libraries import DECORATORS, LIBRARIES
from replays.oracle import TOKEN
from replays.play import DELIVERIES_MAX, DELIVERY_LIMIT_S
from replays.programs import RETRIES
from replays.world import Delivery, Task

RELEASED = Path(__file__).parent / "replays/released"
# A `defer` returns nothing, which each language prints in its own way.
PYTHON_SPELLINGS = {"undefined": "None"}
# The fields that the code in older files lacks.
ORDINARY_STEP = {"is_strict": False, "is_in_cents": False, "retries": RETRIES}
NOTIFIED = ["released ann", "released bob"]
APPROVED = {
    "before the patch": [*NOTIFIED, "current payment of released 12 euros"],
    "patch is false": [*NOTIFIED, "current payment of released 12 euros"],
    "patch is true": [*NOTIFIED, "current payment of released 1200 cents"],
    "agent": "current payment of released 12 euros",
}


class WatchedDelivery(Delivery):
    def __init__(self, task, ran, values):
        super().__init__(task, crash_point=None)
        self._ran = ran
        self._values = values

    def run(self, node, key):
        self._ran.add(node["call"])
        return super().run({**ORDINARY_STEP, **node}, key)

    def got(self, node, text):
        self._values[node["call"]] = value_in(text)


def value_in(text):
    token = TOKEN.search(text)
    return token[0] if token else PYTHON_SPELLINGS.get(text, text)


class ReleasedLogs(unittest.IsolatedAsyncioTestCase):
    async def test_the_logs_of_e7afb8c6_replay_whole_and_cut_short(self):
        await self.replay("e7afb8c6")

    async def test_the_logs_of_e5eacec0_replay_whole_and_cut_short(self):
        await self.replay("e5eacec0")

    async def test_the_logs_of_aa9f8e8f_replay_whole_and_cut_short(self):
        await self.replay("aa9f8e8f")

    async def replay(self, release):
        # Generated code causes warnings, such as of signals that it has not taken.
        logging.disable()
        self.addCleanup(logging.disable, logging.NOTSET)
        logs = json.loads(gzip.decompress((RELEASED / f"{release}.json.gz").read_bytes()))
        asyncio.get_running_loop().set_debug(False)
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(len(logs)))
        for name, open_library in LIBRARIES.items():
            async with open_library() as library:
                for decorator in DECORATORS:
                    with self.subTest(library=name, decorator=decorator):
                        await asyncio.gather(*(self.check(library, decorator, log, number) for number, log in enumerate(logs)))

    async def check(self, library, decorator, log, number):
        dice = random.Random(f"{decorator} {number}")
        entries = log["entries"]
        expected = {call: value_in(text) for call, text in log["values"].items()}
        for length in (len(entries), dice.randrange(1, len(entries))):
            place = f"log {number}, {length} of {len(entries)} entries"
            task = Task(dice)
            task.load(entries, length)
            texts = [entry["value"]["text"] for entry in task.entries if entry.get("tag") == "step"]
            recorded = {token[1]: token[0] for token in map(TOKEN.search, texts)}
            ran, values = await self.finish(library, decorator, log["code"], task, place)
            self.assertFalse(ran & recorded.keys(), place)
            # Only one of the packages may let the loser of a race see its value.
            known = expected if length == len(entries) else recorded
            for call in values.keys() & known.keys():
                self.assertEqual(values[call], known[call], f"{place}, call {call}")

    async def finish(self, library, decorator, code, task, place):
        ran = set()
        values = {}
        for _ in range(DELIVERIES_MAX):
            delivery = WatchedDelivery(task, ran, values)
            ending = await asyncio.wait_for(library.deliver(decorator, code, delivery), DELIVERY_LIMIT_S)
            delivery.kill()
            if ending["end"] != "parked" or not task.resume(ending):
                break
        self.assertEqual(ending["end"], "done", f"{place}: {ending}")
        return ran, values


class ReleasedApprovals(unittest.TestCase):
    """Each task gets the signal that the release has asked for. Only the payment may then run."""

    def test_python_continues_the_tasks_of_e5eacec0(self):
        self.approve("e5eacec0", "python", APPROVED.keys())

    def test_typescript_continues_the_tasks_of_e5eacec0(self):
        self.approve("e5eacec0", "typescript", APPROVED.keys() - {"agent"})

    def test_python_continues_the_tasks_of_aa9f8e8f(self):
        self.approve("aa9f8e8f", "python", APPROVED.keys())

    def test_typescript_continues_the_tasks_of_aa9f8e8f(self):
        self.approve("aa9f8e8f", "typescript", APPROVED.keys() - {"agent"})

    def approve(self, release, name, cases):
        exports = json.loads(gzip.decompress((RELEASED / f"{release}-approvals.json.gz").read_bytes()))
        exports = [export for export in exports if export["case"] in cases]
        exports = {f"{number}, {export['package']}, {export['case']}": export for number, export in enumerate(exports)}
        self.assertEqual({export["case"] for export in exports.values()}, cases)
        package = Package(name, Path(self.enterContext(tempfile.TemporaryDirectory())))
        for file, export in exports.items():
            (package.home / file).write_text(json.dumps(export))
        command = [package.interpreter, f"approvals{package.extension}", *exports]
        program = subprocess.run(command, cwd=package.home, capture_output=True, text=True)
        self.assertEqual(program.returncode, 0, program.stderr)
        results = dict(zip(exports, json.loads(program.stdout), strict=True))
        self.assertEqual(results, {file: APPROVED[export["case"]] for file, export in exports.items()})
