"""Kills the owner of a queue in a cluster of its own, while boto3 uses the other brokers."""

import json
from dataclasses import replace

from servers import start_secured_cluster
from sqs_case import SqsCase, bodies


class Failover(SqsCase):
    def setUp(self) -> None:
        self.name = "jobs"
        cluster, self.brokers = start_secured_cluster()
        for broker in self.brokers:
            self.addCleanup(broker.kill)
        self.use(cluster)

    def kill_owner(self) -> None:
        owner = json.loads(self.deployment.ctl("topics", "describe", f"/default/{self.name}", "--output", "json"))["broker_id"]
        listed = json.loads(self.deployment.ctl("brokers", "list", "--output", "json"))
        [address] = [row["broker_addr"] for row in listed if row["broker_id"] == owner]
        [victim] = [broker for broker in self.brokers if broker.ready["broker"] == address]
        victim.kill()
        self.use(replace(self.deployment, endpoints=[broker.ready["http"] for broker in self.brokers if broker is not victim]))

    def test_messages_and_receipts_survive_the_owner(self) -> None:
        url, received = self.queue(), {}
        for body in ("deleted", "running", "returned", "expired"):
            self.send(url, body)
            [received[body]] = self.receive(url)
        self.delete(url, received["deleted"])
        self.hide(url, received["expired"], 0)
        waiting = [self.send(url)["MessageId"] for _ in range(12)]

        self.kill_owner()

        self.hide(url, received["running"], 600)
        self.delete(url, received["expired"])
        self.expect_counts(url, visible=12, in_flight=2)
        waiting.append(self.send(url)["MessageId"])
        messages = self.receive(url, len(waiting))
        self.assertCountEqual([message["MessageId"] for message in messages], waiting)
        self.hide(url, received["returned"], 0)
        again = self.receive(url)
        self.assertEqual((bodies(again), again[0]["Attributes"]["ApproximateReceiveCount"]), (["returned"], "2"))
        for message in [received["running"], *again, *messages]:
            self.delete(url, message)
        self.expect_counts(url)
