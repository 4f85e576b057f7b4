"""Clients go on after the broker that owns their topics has lost its disk, has frozen, or has outlived all that they knew."""

import signal
import struct
import subprocess
import tempfile
import unittest
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from brokers import Broker, free_address, wait_until
from progress import Clients, topics

FAULTS_SOURCE = Path(__file__).parents[2] / "crates/danube/tests/system/cluster/faults.c"
# Values of `stalled`, the second field of the control file that `faults.c` maps.
DATA_HANGS = 8
DATA_FAILS = 7
CONTROL_BYTES = 4096


def ids_of(admin: Broker) -> dict[str, str]:
    return {row["broker_addr"]: str(row["broker_id"]) for row in admin.ctl_json("brokers", "list")}


def wait_until_healthy(admin: Broker) -> None:
    wait_until(lambda: " healthy" in admin.ctl_until_done("cluster", "status"), "the cluster is healthy")


@contextmanager
def connected(owner: Broker, others: list[Broker], addresses: dict[str, Broker]) -> Iterator[Clients]:
    """Runs clients that were given these brokers' addresses, and whose topics are all on `owner`."""
    wait_until_healthy(owner)
    ids = ids_of(owner)
    for other in others:
        owner.ctl_until_done("brokers", "unload", "--broker-id", ids[other.url], "--all-at-once")
    created = {topic: intent for name in addresses for topic, intent in topics(name).items()}
    for topic, intent in created.items():
        owner.ctl_until_done("topics", "create", topic, "--intent", intent)
    for other in others:
        owner.ctl_until_done("brokers", "activate", "--broker-id", ids[other.url])
    wait_until_healthy(owner)
    with Clients.start({name: (broker.url, broker.http_url) for name, broker in addresses.items()}) as clients:
        clients.check()
        for topic in created:
            assert f"Broker ID: {ids[owner.url]}" in owner.ctl_until_done("topics", "describe", topic)
        yield clients


class Progress(unittest.TestCase):
    def test_clients_go_on_when_a_disk_fails(self) -> None:
        self.break_disk(DATA_FAILS)

    def test_clients_go_on_when_a_disk_hangs(self) -> None:
        self.break_disk(DATA_HANGS)

    def test_clients_go_on_when_a_broker_freezes(self) -> None:
        with Broker.cluster() as (owner, *others), connected(owner, others, {"owner": owner}) as clients:
            owner.process.send_signal(signal.SIGSTOP)
            print(clients.check())

    def test_idle_clients_follow_the_replacement_of_all_their_brokers(self) -> None:
        with ExitStack() as stack:
            owner, *others = stack.enter_context(Broker.cluster())
            clients = stack.enter_context(connected(owner, others, {"owner": owner}))
            clients.pause()
            for old in others:
                raft = free_address()
                new = stack.enter_context(closing(Broker("--raft-addr", raft, "--join"))).launch()
                owner.ctl_until_done("cluster", "add-node", "--node-addr", raft)
                new.wait_until_ready()
                ids = ids_of(owner)
                owner.ctl_until_done("brokers", "activate", "--broker-id", ids[new.url])
                owner.ctl_until_done("cluster", "promote-node", "--node-id", ids[new.url])
                owner.ctl_until_done("brokers", "unload", "--broker-id", ids[old.url], "--all-at-once")
                owner.ctl_until_done("cluster", "remove-node", "--node-id", ids[old.url])
                old.kill()
                wait_until_healthy(owner)
            # A client refreshes its list of brokers every 9 to 12 s.
            clients.idle_for(14)
            owner.kill()
            print(clients.check())

    def break_disk(self, fault: int) -> None:
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        library, control = directory / "faults.so", directory / "control"
        subprocess.run(["cc", "-shared", "-fPIC", "-o", library, FAULTS_SOURCE, "-ldl"], check=True)
        control.write_bytes(bytes(CONTROL_BYTES))
        owner, *others = self.enterContext(Broker.cluster())
        owner.stop()
        owner.environment |= {"LD_PRELOAD": str(library), "FAULTS": str(control)}
        owner.start()
        with connected(owner, others, {"owner": owner, "other": others[0]}) as clients:
            with control.open("r+b") as file:
                file.write(struct.pack("qq", 0, fault))
            print(clients.check())
