"""Starts Danube, Redis and NATS with empty data directories on free loopback ports. None of them reports to its makers."""

import json
import os
import urllib.request
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from brokers import TIMEOUT_S, Broker, Process, free_address, host_port, is_listening, wait_until
from machine import program_version

CLUSTER_LEN = 3


@dataclass(frozen=True)
class Deployment:
    #: The system, as the load generator names it.
    system: str
    urls: list[str]
    data_dirs: list[Path]
    #: Further arguments of the load generator.
    load_flags: Sequence[str] = ()


@contextmanager
def danube_brokers(count: int, **options: Any) -> Iterator[list[Broker]]:
    """Runs a standalone broker, or a cluster whose replicas are complete."""
    if count == 1:
        with Broker(**options) as broker:
            yield [broker]
        return
    with Broker.cluster(**options) as brokers:
        wait_until(lambda: brokers[0].ctl_json("cluster", "status")["health"] == "healthy", "the cluster is healthy")
        yield brokers


@contextmanager
def danube(count: int, intent: str, **options: Any) -> Iterator[Deployment]:
    """An `event_stream` syncs within a second, and a `task_queue` before it confirms."""
    with danube_brokers(count, **options) as brokers:
        yield Deployment(
            "danube", [broker.url for broker in brokers], [broker.data for broker in brokers], [f"--intent={intent}"]
        )


@contextmanager
def redis(appendfsync: str) -> Iterator[Deployment]:
    """Runs a Redis that is never stalled by a snapshot or a rewrite."""
    address = free_address()
    host, port = host_port(address)
    persistence = ["--appendonly", "yes", "--appendfsync", appendfsync, "--save", "", "--auto-aof-rewrite-percentage", "0"]
    with Process() as server:
        server.spawn(["redis-server", "--bind", host, "--port", port, *persistence], os.environ)
        server.wait_until(lambda: is_listening(address))
        yield Deployment("redis", [f"redis://{address}"], [server.home])


@contextmanager
def nats(count: int, sync_interval: str) -> Iterator[Deployment]:
    version = program_version("nats-server")
    assert [int(part) for part in version.split(".")] >= [2, 15], (
        f"NATS {version} is too old to compare: 2.10, for example, syncs each replicated message alone. "
        "Put nats-server 2.15 or later on the PATH."
    )
    clients = [free_address() for _ in range(count)]
    routes = [free_address() for _ in range(count)]
    monitors = [free_address() for _ in range(count)]
    with ExitStack() as stack:
        servers = [stack.enter_context(Process()) for _ in range(count)]
        for index, server in enumerate(servers):
            config = {
                "server_name": f"server{index}",
                "listen": clients[index],
                "http": monitors[index],
                "jetstream": {"store_dir": str(server.home / "data"), "sync_interval": sync_interval},
            }
            if count > 1:
                config["cluster"] = {"name": "compare", "listen": routes[index], "routes": [f"nats://{to}" for to in routes]}
            (server.home / "config").write_text(json.dumps(config, indent=2))
            server.spawn(["nats-server", "--config", "config"], os.environ)
        servers[0].wait_until(partial(is_jetstream_ready, monitors))
        yield Deployment("nats", [f"nats://{address}" for address in clients], [server.home / "data" for server in servers])


def is_jetstream_ready(monitors: list[str]) -> bool:
    """Checks that every server is healthy, and that a cluster's leader can place a replica on each."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    current = []
    for monitor in monitors:
        try:
            opener.open(f"http://{monitor}/healthz", timeout=TIMEOUT_S).close()
            with opener.open(f"http://{monitor}/jsz", timeout=TIMEOUT_S) as response:
                replicas = json.load(response).get("meta_cluster", {}).get("replicas", [])
        except OSError:
            return False
        current.append(sum(replica["current"] for replica in replicas))
    # Only the leader knows that all others are current.
    return len(monitors) - 1 in current
