"""Runs Schemathesis against the OpenAPI document that the broker serves."""

import subprocess
import sys
import unittest
from pathlib import Path

from brokers import Broker
from harness import Api


class OpenApi(unittest.TestCase):
    def setUp(self) -> None:
        self.broker = self.enterContext(Broker())
        self.api = self.enterContext(Api(self.broker))

    def test_the_broker_conforms_to_its_document(self) -> None:
        self.check(phases="examples,fuzzing", examples=5)

    def test_the_broker_conforms_at_every_boundary_value(self) -> None:
        self.check(phases="examples,coverage,fuzzing", examples=25)

    def check(self, phases: str, examples: int) -> None:
        self.api.call("/topics/default/jobs:batch", messages=[{"text": "a", "key": "k"}, {"base64": "/w=="}] * 20)
        [done], [failed] = self.api.pull("/default/jobs"), self.api.pull("/default/jobs")
        ack = {"receipt": done["receipt"], "result": {"text": "7"}}
        self.api.call("/settle", ack=[ack], nack=[{"receipt": failed["receipt"], "error": {"type": "Busy"}}])
        command = [Path(sys.executable).with_name("schemathesis"), "run", f"{self.broker.http_url}/v1/openapi.json"]
        command += ["--url", self.broker.http_url, "--max-redirects", "0", "--request-timeout", "60"]
        command += ["--suppress-health-check", "all"]
        command += ["--phases", phases, "--max-examples", str(examples), "--generation-deterministic"]
        # A schema cannot say which receipts, names and cron expressions are valid.
        command += ["--checks", "all", "--exclude-checks", "positive_data_acceptance"]
        # Their responses need not end.
        command += ["--exclude-operation-id", "events", "--exclude-operation-id", "readOutput"]
        # Like any HTTP server, the broker ignores headers that it does not know.
        (self.broker.home / "schemathesis.toml").write_text("generation.allow-extra-parameters = false")
        environment = {"PYTHONPATH": str(Path(__file__).parent), "SCHEMATHESIS_HOOKS": "schemathesis_hooks"}
        run = subprocess.run(command, cwd=self.broker.home, env=environment, capture_output=True, text=True, timeout=900)
        self.assertEqual(run.returncode, 0, run.stdout + run.stderr)
        self.assertIn("Tested: 33", run.stdout)
        self.assertNotIn("panicked", self.broker.log.read_text())
