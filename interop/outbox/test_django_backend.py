"""Runs the cases of django_project on each database. Django's settings belong to a process, so each run has its own."""

import os
import sys
import unittest
import uuid
from contextlib import suppress
from pathlib import Path
from subprocess import TimeoutExpired

from brokers import Process
from support import broker, database

PROJECT = Path(__file__).resolve().parent / "django_project"
RUN_TIMEOUT_S = 600


class Run(Process):
    def __init__(self, case: str, url: str = "") -> None:
        super().__init__(own_group=True)
        environment = {name: value for name, value in os.environ.items() if name not in ("DANUBE_TOKEN", "DANUBE_CA")}
        environment.update(
            PYTHONPATH=os.pathsep.join([str(PROJECT), *map(os.path.abspath, os.environ["PYTHONPATH"].split(os.pathsep))]),
            DJANGO_SETTINGS_MODULE="settings",
            DANUBE_SERVICE_ADDR=broker().url,
            SHOP_HOME=str(self.home),
            SHOP_DATABASE=url,
            SHOP_PREFIX=f"shop-{uuid.uuid4().hex[:8]}-",
        )
        self.spawn([sys.executable, "-m", "unittest", *(f"cases.{name}" for name in case.split())], environment)


class Backend(unittest.TestCase):
    def test_cases(self) -> None:
        # They mostly wait, so they run at the same time.
        runs = {
            "processes": self.enterContext(Run("WithProcesses")),
            "SQLite": self.enterContext(Run("WithoutWorker OnSqlite WithThreads")),
            "PostgreSQL": self.enterContext(Run("WithoutWorker OnPostgres WithThreads", database())),
        }
        for name, run in runs.items():
            with self.subTest(name):
                with suppress(TimeoutExpired):
                    run.process.wait(RUN_TIMEOUT_S)
                self.assertEqual(run.process.returncode, 0, run.output())
