"""The two wheels are enough in a fresh virtual environment outside the checkout."""

import os
import subprocess
import sys
import tempfile
import unittest
import venv
from pathlib import Path

from support import HOME

PROGRAM = """
from danube_tasks import SyncClient, worker
from danube_tasks.testing import sync_local_broker

double = worker("double")(lambda ctx: 2 * ctx.data)
with sync_local_broker() as broker, SyncClient(broker.url) as client, client.working(double):
    print(client.result(client.submit("double", 21), timeout=60))
"""


class Wheels(unittest.TestCase):
    def test_the_installed_wheels_start_a_broker_and_run_a_task(self) -> None:
        home = Path(self.enterContext(tempfile.TemporaryDirectory()))
        programs, inherited = home / "venv/bin", {**os.environ, "PYTHONPATH": ""}

        def run(*command: str | Path, env: dict[str, str]) -> str:
            ran = subprocess.run(command, cwd=home, env=env, capture_output=True, text=True, timeout=300)
            self.assertEqual(ran.returncode, 0, ran.stdout + ran.stderr)
            return ran.stdout

        run("objcopy", "--strip-all", os.environ["DANUBE_BIN"], home / "stripped", env=inherited)
        run(sys.executable, HOME / "tools/wheels.py", home / "stripped", home, env=inherited)
        wheels = sorted(home.glob("*.whl"))
        self.assertRegex(" ".join(wheel.name for wheel in wheels), r"^danube_broker-\S+-manylinux_2_\S+ danube_tasks-\S+$")
        venv.create(home / "venv", symlinks=True)
        pip = (sys.executable, "-m", "pip", "--python", programs / "python", "--disable-pip-version-check")
        run(*pip, "install", "--no-compile", "--constraint", HOME / "requirements.txt", *wheels, env=inherited)
        bare = {"PATH": "", "HOME": str(home)}
        self.assertIn("danube", run(programs / "danube", "--version", env=bare))
        self.assertIn("Ctrl-C", run(programs / "danube-tasks", "worker", "--help", env=bare))
        self.assertEqual(run(programs / "python", "-c", PROGRAM, env=bare), "42\n")
