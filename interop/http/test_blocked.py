"""A blocked task across a restart."""

from harness import Api, BrokerCase


class Blocked(BrokerCase):
    def test_a_task_that_was_delayed_still_blocks_its_subscription(self) -> None:
        self.create_topic()
        self.broker.ctl("topics", "create-subscription", self.topic, "-s", "workers")
        self.broker.ctl("topics", "set-failure-policy", self.topic, "-s", "workers", "--poison-policy", "block")
        for _ in range(5):
            self.api.publish(self.topic, headers={"Danube-Delay-Ms": "1"})
        *others, last = sorted(self.api.pull_all(self.topic, 5), key=lambda message: message["id"])
        self.api.settle(nack=[{"receipt": last["receipt"], "error": {"type": "Broken", "permanent": True}}])
        self.api.settle(extend=[{"receipt": each["receipt"], "lease_ms": 0} for each in others])
        self.broker.ctl("topics", "configure", self.topic, "--queue", "overdue_per_second=1")
        self.api.publish(self.topic)
        self.assertEqual(self.api.pull(self.topic, wait_ms=0), [])
        self.broker.restart()
        self.assertEqual(self.enterContext(Api(self.broker)).pull(self.topic, wait_ms=0), [])
