"""Suspects, standby and exact retry delays."""

from typing import Any

from brokers import Broker
from harness import Api, BrokerCase, ok

ISOLATES = {"X-Danube-Isolates-Suspects": "true"}
LONG_LEASE_MS = 600_000
HOUR_MS = 3_600_000


def pull(api: Api, source: str, lease_ms: int = LONG_LEASE_MS) -> Any:
    """Pulls one task, which gets one retry."""
    (message,) = api.pull(source, lease_ms=lease_ms, retries=1, backoff_ms=1)
    return message


def terms(message: Any) -> tuple[int, bool, bool]:
    return message["attempt"], message.get("is_last_attempt", False), message.get("runs_alone", False)


def let_expire(api: Api, message: Any) -> None:
    api.call("/settle", extend=[{"receipt": message["receipt"], "lease_ms": 1}])


class Suspects(BrokerCase):
    def check_only_a_started_suspect_dies(self, api: Api, topic: str, source: str) -> None:
        task = api.publish(topic)
        first = pull(api, source)
        self.assertEqual(terms(first), (1, False, False))
        let_expire(api, first)
        waiting = pull(api, source)
        self.assertEqual(terms(waiting), (2, True, True))
        let_expire(api, waiting)
        suspect = pull(api, source)
        self.assertEqual(terms(suspect), (2, True, True))
        settled = api.call("/settle", start=[waiting["receipt"], suspect["receipt"]])
        self.assertEqual(settled["stale"], [waiting["receipt"]])
        self.assertEqual([lease["receipt"] for lease in settled["extended"]], [suspect["receipt"]])
        let_expire(api, suspect)
        ended = api.task(task, wait_ms=60_000)
        self.assertEqual(ended["state"], "dead_lettered")
        self.assertIn("while this task ran alone", ended["error"]["message"])

    def test_a_suspect_is_dead_lettered_only_after_its_start(self) -> None:
        self.api.headers.update(ISOLATES)
        self.create_topic()
        self.check_only_a_started_suspect_dies(self.api, self.topic, self.topic)
        (letter,) = self.api.pull(f"{self.topic}-dlq")
        self.assertIn("ran alone", letter["attributes"]["x-failure-reason"])

    def test_every_broker_serves_the_suspects_of_partitions_and_patterns(self) -> None:
        with Broker.cluster() as brokers:
            for index, broker in enumerate(brokers):
                topic = f"/default/b{index}/jobs"
                broker.ctl("topics", "create", topic, "--intent", "task_queue", "--partitions", "3")
                with Api(broker) as api:
                    api.headers.update(ISOLATES)
                    self.check_only_a_started_suspect_dies(api, topic, f"/default/b{index}/*" if index else topic)

    def test_after_a_death_the_last_retry_of_another_task_runs_alone(self) -> None:
        self.api.headers.update(ISOLATES)
        self.api.publish(self.topic)
        let_expire(self.api, pull(self.api, self.topic))
        self.assertEqual(terms(pull(self.api, self.topic)), (2, True, True))
        self.api.publish(self.topic)
        healthy = pull(self.api, self.topic)
        self.assertEqual(terms(healthy), (1, False, False))
        self.api.call("/settle", nack=[{"receipt": healthy["receipt"]}])
        waiting = pull(self.api, self.topic)
        self.assertEqual(terms(waiting), (2, True, True))
        let_expire(self.api, waiting)
        self.assertEqual(terms(pull(self.api, self.topic)), (2, True, True))

    def test_a_pull_without_the_header_gets_no_standby(self) -> None:
        task = self.api.publish(self.topic)
        let_expire(self.api, pull(self.api, self.topic))
        last = pull(self.api, self.topic)
        self.assertEqual(terms(last), (2, True, False))
        let_expire(self.api, last)
        self.assertEqual(self.api.task(task, wait_ms=60_000)["error"]["message"], "ack timeout")
        refused = self.api.post(f"{self.path}:pull", json={"subscription": "workers"}, headers=dict.fromkeys(ISOLATES, "maybe"))
        self.assert_error(refused, 400, "`true` or `false`")

    def test_standby_and_an_exact_delay_survive_a_restart(self) -> None:
        task = self.api.publish(self.topic)
        running = pull(self.api, self.topic)
        self.api.call("/settle", standby=[running["receipt"]])
        postponed = self.api.publish(self.topic)
        nack = {"receipt": pull(self.api, self.topic)["receipt"], "delay_ms": 6 * HOUR_MS, "error": {"type": "Retry"}}
        ok(self.api.post("/settle", json={"nack": [nack]}))
        self.broker.restart()
        api = self.enterContext(Api(self.broker))
        let_expire(api, running)
        again = pull(api, self.topic)
        self.assertEqual((again["id"], again["attempt"]), (task, 1))
        waiting = api.task(postponed)
        self.assertEqual((waiting["state"], waiting["error"]["type"]), ("retrying", "Retry"))
        self.assertGreater(waiting["until"] - again["publish_time"], 5 * HOUR_MS)
