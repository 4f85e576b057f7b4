"""Runs a Celery producer and a worker on Celery's SQS transport."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import certifi
from brokers import TIMEOUT_S, Process
from sqs_case import SecuredCluster, Standalone


class CeleryScenario:
    def run_tasks(self, queue: str) -> list[str]:
        worker = self.enterContext(Process())
        home, here = worker.home, Path(__file__).parent
        results = home / "results"
        results.touch()
        if self.deployment.ca:
            # A worker trusts only certifi's bundle, so it gets a copy of that package with the cluster's CA.
            shutil.copytree(Path(certifi.__file__).parent, home / "certifi")
            shutil.copy(self.deployment.ca, home / "certifi/cacert.pem")

        def environment(role: str) -> dict[str, str]:
            return os.environ | {
                "PYTHONPATH": f"{home}{os.pathsep}{here}",
                "SQS_ENDPOINT": next(self.endpoints),
                "SQS_TOKEN": self.token(role, queue),
                "SQS_QUEUE": queue,
                "SQS_RESULTS": str(results),
            }

        command = [sys.executable, "-m", "celery", "--app", "celery_app", "worker", "--pool", "solo"]
        worker.spawn(command, environment("consumer"))
        subprocess.run([sys.executable, "-m", "celery_app"], env=environment("producer"), check=True, timeout=TIMEOUT_S)
        worker.wait_until(lambda: len(results.read_text().split()) >= 6)
        self.assertIsNone(worker.process.poll(), worker.output())
        self.expect_counts(queue)
        worker.kill()
        ran = results.read_text().split()
        self.assertCountEqual(ran, ["a", "b", "c", "later", "rejected", "redelivered"], worker.output())
        return ran


class OnStandalone(CeleryScenario, Standalone):
    def test_celery_creates_its_queue(self) -> None:
        self.run_tasks(self.name)
        self.assertEqual(self.attributes(self.name)["VisibilityTimeout"], "1800")

    def test_a_fifo_queue_runs_tasks_in_order(self) -> None:
        self.assertEqual(self.run_tasks(f"{self.name}.fifo")[:3], ["a", "b", "c"])


class OnSecuredCluster(CeleryScenario, SecuredCluster):
    def test_the_producer_and_consumer_roles_are_enough(self) -> None:
        self.queue()
        self.run_tasks(self.name)
