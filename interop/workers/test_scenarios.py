"""Runs every scenario of `scenarios/` on the Python package and on the TypeScript package.

`SCENARIOS=a,b` selects modules or scenarios by name.
"""

import asyncio
import importlib
import inspect
import logging
import os
import pkgutil
import tempfile
import unittest
from contextlib import nullcontext
from functools import partial
from pathlib import Path

import scenarios
from danube_tasks import Client
from danube_tasks.testing import local_broker
from lab import PATIENCE_S, ROUNDS, Lab, Package

AT_A_TIME = 3
OUTPUT_SHOWN = 3_000
# These start first.
SLOWEST_MODULES = ("soak", "steps", "isolation", "slots", "shutdown")
# These mostly wait for a lease to expire or for the deadline of an exit, so they take turns only among themselves.
WAITING_MODULES = ("interrupted", "isolation", "lifecycle", "shutdown", "slots")
WAITING_AT_A_TIME = 3
# These do nothing but wait, so they run beside the others and take no turn.
IDLE_SCENARIOS = (
    "events.a_pattern_reports_a_topic_that_it_leaves_out_and_joins_it_later",
    "lifecycle.a_child_that_hangs_in_its_import_is_reported_and_replaced",
    "lifecycle.a_child_that_takes_no_task_is_reported_and_replaced",
    "lifecycle.reload_kills_a_worker_that_ignores_its_signal",
    "output.an_idle_stream_gets_comments_which_a_reader_skips",
)
# These keep a core busy for long, so they have a test of their own.
LONG_SCENARIOS = ("output.output_beyond_the_limit_raises_in_emit_or_else_fails_its_step_or_its_task",)
SCENARIO_LIMIT_S = 3 * PATIENCE_S + 10 * ROUNDS

logging.getLogger("danube_tasks").setLevel(logging.CRITICAL)


def selected_scenarios():
    selected = set(filter(None, os.environ.get("SCENARIOS", "").split(",")))
    found = {}
    names = [entry.name for entry in pkgutil.iter_modules(scenarios.__path__)]
    for module_name in dict.fromkeys([*SLOWEST_MODULES, *names]):
        module = importlib.import_module(f"scenarios.{module_name}")
        for name, function in inspect.getmembers(module, inspect.iscoroutinefunction):
            is_scenario = function.__module__ == module.__name__ and not name.startswith("_")
            if is_scenario and (not selected or selected & {module_name, name}):
                found[f"{module_name}.{name}"] = function
    return found


class Scenarios(unittest.IsolatedAsyncioTestCase):
    is_long = False

    async def test_python(self):
        await self.run_all("python")

    async def test_typescript(self):
        await self.run_all("typescript")

    async def run_all(self, package_name):
        asyncio.get_running_loop().set_debug(False)
        selected = selected_scenarios()
        self.assertTrue(selected, "SCENARIOS selects nothing")
        # A scenario that `SCENARIOS` names must also run in `verify`, which leaves out `LongScenarios`.
        long = () if os.environ.get("SCENARIOS") else LONG_SCENARIOS
        selected = {name: scenario for name, scenario in selected.items() if (name in long) == self.is_long}
        if not selected:
            self.skipTest("the selected scenarios belong to another test")
        package = Package(package_name, Path(self.enterContext(tempfile.TemporaryDirectory())))
        broker = await self.enterAsyncContext(local_broker())
        client = await self.enterAsyncContext(Client(broker.url, timeout=PATIENCE_S))
        turns = asyncio.Semaphore(AT_A_TIME)
        waiting_turns = asyncio.Semaphore(WAITING_AT_A_TIME)
        runs = {}
        for number, (name, scenario) in enumerate(selected.items()):
            new_lab = partial(Lab, self, package=package, broker=broker, client=client)
            if name in IDLE_SCENARIOS:
                turn = nullcontext()
            else:
                turn = waiting_turns if name.partition(".")[0] in WAITING_MODULES else turns
            runs[name] = asyncio.create_task(run_in_turn(scenario, f"s{number:03}", new_lab, turn))
        for name, run in runs.items():
            with self.subTest(name):
                await run


class LongScenarios(Scenarios):
    is_long = True


async def run_in_turn(scenario, name, new_lab, turns):
    async with turns:
        await run_scenario(scenario, new_lab(name))


async def run_scenario(scenario, lab):
    async with lab.stack:
        try:
            await asyncio.wait_for(scenario(lab), SCENARIO_LIMIT_S)
        except Exception as error:
            for process in lab.processes[-4:]:
                error.add_note(f"output of process {process.pid}:\n{process.output[-OUTPUT_SHOWN:]}")
            error.add_note(f"last records: {lab.records()[-20:]}")
            raise
