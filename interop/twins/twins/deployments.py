"""The two deployments, and the steps of an operator from which the disturbances are made."""

import itertools
import secrets
import shutil
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

from brokers import HOST, TIMEOUT_S, Broker, free_address

from .client import Client, Refused, Unavailable

T = TypeVar("T")
#: Small, so that the stories' messages reach sealed and compacted files.
JOURNAL_FILE_BYTES = 256 << 10
#: A principal's quota at each broker. It leaves the administrator a connection for each thread of a wave.
CONNECTIONS_MAX = 64


def eventually(what: str, attempt: Callable[[], T]) -> T:
    """Repeats an operator's call until it returns a true value."""
    deadline = time.monotonic() + 2 * TIMEOUT_S
    while True:
        try:
            if outcome := attempt():
                return outcome
        except (Refused, Unavailable) as error:
            outcome = error
        assert time.monotonic() < deadline, f"timed out waiting until {what}: {outcome}"
        time.sleep(0.2)


class Deployment:
    def __init__(self, name: str, size: int, succeeded: set[str], **config: Any) -> None:
        self.name = name
        self.succeeded = succeeded
        config |= {"http": {"push_hosts": [HOST]}, "auth": {"max_connections": CONNECTIONS_MAX}}
        environment = {"DANUBE_CLUSTER_SECRET": secrets.token_hex(32)}
        self.brokers = [Broker(config=config, mqtt=True, secured=True, environment=environment) for _ in range(size)]
        #: The edges that stories have started. They end with the deployment.
        self.edges: list[Broker] = []
        #: Has only the running brokers.
        self.clients: dict[Broker, Client] = {}
        #: A deployment runs one backup, and one restore of a topic, at a time.
        self.backup_lock = threading.Lock()

    def connect(self, broker: Broker) -> None:
        self.clients[broker] = Client(broker.wait_until_ready(), broker.admin_token(), self.succeeded)

    def kill(self, *brokers: Broker) -> None:
        for broker in brokers:
            broker.kill()
        for broker in brokers:
            self.clients.pop(broker).close()

    def owner_of(self, topic: str) -> Client:
        return self.clients[self.brokers[0]]

    def save_logs(self, directory: Path) -> None:
        for number, broker in enumerate(self.brokers):
            shutil.copy(broker.log, directory / f"{self.name}-{number}.log")

    def close(self) -> None:
        self.kill(*self.clients)
        for broker in self.brokers + self.edges:
            broker.kill()
        for broker in self.brokers + self.edges:
            broker.close()


class Standalone(Deployment):
    def __init__(self, **config: Any) -> None:
        super().__init__("standalone", 1, set(), **config)

    def start(self) -> None:
        self.connect(self.brokers[0].launch())


class Cluster(Deployment):
    def __init__(self, succeeded: set[str], **config: Any) -> None:
        super().__init__("cluster", 3, succeeded, storage={"journal_file_bytes": JOURNAL_FILE_BYTES}, **config)
        for broker in self.brokers:
            # No disturbance silences a broker, so one that is silent only lacks CPU.
            fault_points = broker.home / "fault-points"
            fault_points.write_text("liveness.unlimited=return\n")
            broker.environment["FAULT_POINTS_FILE"] = str(fault_points)
        self.raft = {broker: free_address() for broker in self.brokers}
        self.ids: dict[Broker, int] = {}
        self.serial = itertools.count()
        self.fillers: list[str] = []
        self.is_replicated = True

    @property
    def admin(self) -> Client:
        return next(iter(self.clients.values()))

    def start(self) -> None:
        """Starts the brokers that are down, and waits until the cluster is healthy."""
        stopped = [broker for broker in self.brokers if broker not in self.clients]
        for broker in stopped:
            broker.launch("--raft-addr", self.raft[broker], "--seed-nodes", ",".join(self.raft.values()))
        for broker in stopped:
            self.connect(broker)
        self.wait_until_healthy()

    def start_alone(self, broker: Broker, *flags: str) -> None:
        self.connect(broker.launch("--mode", "cluster", "--raft-addr", self.raft[broker], *flags))

    def wait_until_healthy(self) -> None:
        def has_recovered() -> bool:
            for client in self.clients.values():
                status = client.rpc("Control/DescribeCluster")
                active = [member for member in status["members"] if member["state"] == "active"]
                copies = [len(log["copies"]) for log in status.get("replication", {}).get("logs", [])]
                lacks_copies = self.is_replicated and copies != [3, 3, 3]
                if status["health"] != "healthy" or status["moves"] or len(active) != 3 or lacks_copies:
                    raise Unavailable(str(status))
            ids = {member["address"].removeprefix("https://"): int(member["broker_id"]) for member in active}
            self.ids = {broker: ids[broker.grpc] for broker in self.brokers}
            return True

        eventually("the cluster is healthy", has_recovered)

    def owner_of(self, topic: str) -> Client:
        owner = int(self.admin.rpc("Control/DescribeTopic", name=topic)["partitions"][0]["broker_id"])
        return next(client for broker, client in self.clients.items() if self.ids[broker] == owner)

    def topics_of(self, broker: Broker) -> list[str]:
        listed = eventually(
            "topics are listed", lambda: self.admin.rpc("TopicAdmin/ListBrokerTopics", broker_id=str(self.ids[broker]))
        )
        return [topic["name"] for topic in listed["topics"] if not topic["name"].startswith("/system/")]

    def wait_for_failover(self, broker: Broker) -> None:
        def has_failed_over() -> bool:
            return not self.topics_of(broker) and not self.admin.rpc("Control/DescribeCluster")["moves"]

        eventually("the topics have failed over", has_failed_over)

    def write_filler(self, broker: Broker, size: int = 1) -> None:
        """Writes to a replicated topic of `broker`. A log is uploaded in order, so a majority then has all earlier writes."""

        def attempt() -> bool:
            for topic in set(self.fillers).intersection(self.topics_of(broker)):
                return bool(self.clients[broker].http("POST", f"/topics{topic}:publish", "x" * size))
            name = f"/default/filler-{next(self.serial)}"
            self.admin.rpc("Control/CreateTopic", name=name, intent="audit_log", partitions=3)
            self.fillers += [f"{name}-part-{number}" for number in range(3)]
            return False

        eventually("the broker has a topic to write to", attempt)

    def operate(self, tool: str, **arguments: Any) -> Any:
        return eventually(f"{tool} succeeds", lambda: self.admin.tool(tool, **arguments))
