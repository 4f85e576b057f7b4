"""Runs clients.cjs with the Node.js in NODE and the packages in NODE_PATH."""

import json
import os
import subprocess
from pathlib import Path

from brokers import TIMEOUT_S
from sqs_case import SecuredCluster, Standalone


class JavaScriptClients:
    def run_scenario(self, scenario: str, **tokens: str) -> None:
        test = {"scenario": scenario, "endpoint": next(self.endpoints), "queue": self.name, "tokens": tokens}
        environment = os.environ | {"SQS_TEST": json.dumps(test), "NODE_EXTRA_CA_CERTS": self.deployment.ca or ""}
        command = [os.environ["NODE"], Path(__file__).with_name("clients.cjs")]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S)
        self.assertEqual((done.returncode, done.stdout), (0, "passed\n"), done.stderr)
        self.expect_counts(self.name)

    def test_aws_sdk(self) -> None:
        self.run_scenario("sdk", admin=self.deployment.admin_token)

    def test_sqs_consumer(self) -> None:
        self.queue()
        self.run_scenario("consumer", **{role: self.token(role, self.name) for role in ("producer", "consumer")})


class OnStandalone(JavaScriptClients, Standalone):
    pass


class OnSecuredCluster(JavaScriptClients, SecuredCluster):
    pass
