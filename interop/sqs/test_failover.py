"""Kills the owner of a queue in a cluster of its own, while boto3 uses the other brokers."""

from dataclasses import replace

from brokers import Broker
from servers import Deployment
from sqs_case import SqsCase, bodies


class Failover(SqsCase):
    def setUp(self) -> None:
        self.name = "jobs"
        self.brokers = self.enterContext(Broker.cluster(secured=True))
        self.use(Deployment.of(*self.brokers))

    def kill_owner(self) -> None:
        owner = self.brokers[0].ctl_json("topics", "describe", f"/default/{self.name}")["broker_id"]
        listed = self.brokers[0].ctl_json("brokers", "list")
        [address] = [row["broker_addr"] for row in listed if row["broker_id"] == owner]
        [victim] = [broker for broker in self.brokers if broker.url == address]
        victim.kill()
        self.use(replace(self.deployment, endpoints=[broker.http_url for broker in self.brokers if broker is not victim]))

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
