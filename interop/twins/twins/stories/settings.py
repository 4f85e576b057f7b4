"""Settings of a queue in use and of its deployment, manifests with their drift, and the retention of results."""

import threading
from typing import Any

from ..differences import CIRCUMSTANCES
from ..side import Side
from ..story import HOURS_MS, operation
from .consumers import WAIT_MS, some
from .topics import PulledStory

#: All stories share the settings of a deployment, so a change must reach both sides before the next begins.
DEPLOYMENT_LOCK = threading.Lock()


class Settings(PulledStory):
    keeps_finished = False

    def begin(self) -> None:
        super().begin()
        self.create(self.topic)
        self.subscribe(self.topic, "workers")
        self.declared = f"/{self.name}/declared"
        self.declare()
        self.brief = f"/{self.name}/brief"
        self.tool("create_topic", name=self.brief, intent="task_queue")
        self.tool("configure_topic", topic=self.brief, queue=["keep_finished=1s"], confirm_destructive=True)

    @operation(3)
    def configure(self) -> None:
        change = self.one_of(
            {"label": [f"team={self.word()}"]},
            {"retention_time": self.one_of("2d", "forever")},
            {"retention_bytes": self.one_of("1GiB", "unlimited")},
            {"wal_sync_mode": self.one_of("os_cache_flush", "fsync_batch")},
            {"dead_letter_topic": f"/{self.name}/failed"},
            {"limit": [f"max_publish_rate={self.one_of(5000, 9000)}"]},
            {"queue": [self.one_of("keep_output=9h", "rate_per_key=1000/s", "priorities=weighted")]},
        )
        self.tool("configure_topic", topic=self.one_of(self.topic, self.declared), **change, confirm_destructive=True)

    @operation()
    def declare(self) -> None:
        """Also prunes what the last manifest has declared."""
        subscription = {"name": "billing", "type": "shared", "failure_policy": {"max_redelivery_count": self.one_of(2, 8)}}
        topics = [
            {"name": self.declared, "intent": "task_queue", "retention": {"time": "3d"}, "subscriptions": [subscription]},
            {"name": f"/{self.name}/{self.one_of('red', 'blue')}", "intent": "audit_log"},
        ]
        self.apply({"topics": topics}, prune=True)

    @operation()
    def set_retries_as_worker(self) -> None:
        consumer = {"consumer": 1, "subscription": "own", "consumer_name": "worker", "type": "SHARED", "concurrency": 1}
        retry = {"retries": self.one_of(1, 7), "backoff_ms": self.one_of(100, 900)}

        def call(side: Side) -> None:
            with side.deployment.owner_of(self.declared).stream("Stream/Session") as stream:
                stream.send(open_consumers=[{**consumer, "retry": retry}], joins=[{"consumer": 1, "topics": [self.declared]}])
                stream.receive("joined")
                stream.send(close_consumers=[{"consumer": 1}])
                stream.receive("consumers_closed")

        self.write(f"join {self.declared} with {retry}", call)
        self.await_catalog()

    @operation(0.5)
    def publish_unreplicated(self) -> None:
        """What a topic has stored in the mode `local` must fail over once the topic is replicated again."""
        request = {"topic": self.topic, "mode": "local", "force": True}
        self.write("set the mode local", lambda side: bool(side.client.tool("set_topic_storage_mode", **request)))
        try:
            self.publish()
        finally:
            _, cluster = self.sides
            cluster.deployment.operate("configure_topic", topic=self.topic, unset=["persistence"])

    @operation(0.3)
    def expire_result(self) -> None:
        def call(side: Side) -> Any:
            side.client.http("POST", f"/topics{self.brief}:publish", "job")
            request = {"subscription": "workers", "wait_ms": WAIT_MS, "lease_ms": HOURS_MS}
            [message] = some(side.client.http("POST", f"/topics{self.brief}:pull", request)["messages"])
            side.client.http("POST", "/settle", {"ack": [{"receipt": message["receipt"], "result": {"text": "done"}}]})
            side.wait_until("the result has expired", lambda: side.get(f"/tasks{message['id']}").get("is_expired"))
            return message["id"]

        self.write(f"finish a task of {self.brief}, and let its result expire", call)

    @operation()
    def configure_log(self) -> None:
        """Changes one setting. The response also has the earlier ones."""
        setting = self.one_of("rotate_max_hours", "check_interval_minutes")
        with DEPLOYMENT_LOCK:
            self.tool("cluster_configure_wal", **{setting: self.one_of(50, 70, 90)})
            self.await_catalog()

    def observe(self) -> None:
        def export(side: Side) -> list[str]:
            lines = side.client.tool("export_manifest", namespace=self.name)["manifest"].splitlines()
            return [line for line in lines if line.partition(":")[0].strip() not in CIRCUMSTANCES]

        super().observe()
        if expired := self.messages(self.brief):
            self.read_tasks(expired, "workers")
        self.read("list the drift", self.drift)
        self.read_tool("get_subscription_failure_policy", topic=self.declared, subscription="own")
        self.read("export the manifest", export)
