"""Compares the edge in DANUBE_BIN with Mosquitto and NATS, by turns. Needs cc, mosquitto and nats-server on PATH.

    PYTHONPATH=interop/common DANUBE_BIN=target/release/danube python interop/edge/benchmark.py

ingest  messages per second at QoS 1 from 100 connections; Danube syncs, Mosquitto has no persistence or subscriber
drain   messages per second of a backlog, from the first arrival upstream to the last
idle    bytes of resident memory per idle connection

The systems alternate in going first. Mosquitto's bridge has up to 1,000 messages in flight. Mosquitto has
`set_tcp_nodelay` only in the drain, because it ingests faster without it.
"""

import argparse
import re
import resource
import signal
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Self

import packets
from brokers import TIMEOUT_S, Broker, free_address, host_port, wait_until
from harness import V3, Device, Edge
from samples import DANUBE, Better, record

CONNECTIONS = 100
#: Unacknowledged messages per connection: a client that waits for each ack, and the default of paho and Mosquitto.
WINDOWS = (1, 20)
DRAIN_TIMEOUT_S = 3600


class Rival:
    """Runs `program` with a configuration in which ADDRESS, HOST, PORT and FOLDER are replaced."""

    ca = None

    def __init__(self, program: str, config: str) -> None:
        self.program, self.config, self.mqtt = program, config, free_address()

    def __enter__(self) -> Self:
        self.folder = tempfile.TemporaryDirectory()
        (host, port), path = host_port(self.mqtt), Path(self.folder.name, "config")
        values = {"ADDRESS": self.mqtt, "HOST": host, "PORT": str(port), "FOLDER": self.folder.name}
        path.write_text(re.sub("|".join(values), lambda name: values[name[0]], self.config))
        self.process = subprocess.Popen([self.program, "-c", path], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        wait_until(self.is_listening)
        return self

    def is_listening(self) -> bool:
        assert self.process.poll() is None, f"{self.program} has exited"
        with socket.socket() as probe:
            return probe.connect_ex(host_port(self.mqtt)) == 0

    def __exit__(self, *_: object) -> None:
        with self.folder, self.process:
            self.process.kill()


def mosquitto(*more: str) -> Rival:
    lines = ["listener PORT HOST", "allow_anonymous true", "max_queued_messages 0", "sys_interval 1"]
    return Rival("mosquitto", "\n".join([*lines, *more, ""]))


def nats() -> Rival:
    lines = ["server_name: bench", f'listen: "{free_address()}"', 'jetstream {store_dir: "FOLDER"}', 'mqtt {listen: "ADDRESS"}']
    return Rival("nats-server", "\n".join([*lines, ""]))


def publish(load: Path, server: Broker | Rival, window: int, messages: int) -> tuple[float, float]:
    """Returns the elapsed seconds and the CPU seconds of the generator."""
    command = [load, *map(str, [*host_port(server.mqtt), CONNECTIONS, window, messages // CONNECTIONS])]
    elapsed, cpu = map(float, subprocess.check_output(command).split())
    return elapsed, cpu


def ingest(load: Path, window: int, messages: int, make: Callable[[], Broker | Rival]) -> float:
    with make() as server:
        elapsed, cpu = publish(load, server, window, messages)
    print(f"  {make.__name__}: the generator used {cpu / elapsed:.0%} of a core")
    return messages / elapsed


def drain_danube(load: Path, messages: int) -> float:
    with Broker() as cluster:
        cluster.ctl("namespaces", "create", "plant")
        cluster.stop()
        with Edge(cluster.url) as edge:
            publish(load, edge, 20, messages)
            edge.process.send_signal(signal.SIGSTOP)
            cluster.start()
            start = time.monotonic()
            edge.process.send_signal(signal.SIGCONT)
            arrived = partial(cluster.metric, "danube_broker_messages_in_total")
            for _ in range(TIMEOUT_S * 50):
                asked = time.monotonic()
                if arrived():
                    break
                start = asked
                time.sleep(0.02)
            wait_until(lambda: arrived() >= messages, timeout_s=DRAIN_TIMEOUT_S)
            elapsed = time.monotonic() - start
            assert arrived() == messages
    return messages / elapsed


def drain_mosquitto(load: Path, messages: int) -> float:
    nodelay = "set_tcp_nodelay true"
    upstream, seen = mosquitto(nodelay), {}
    received = "$SYS/broker/publish/messages/received"

    def watch(watcher: Device) -> None:
        watcher.client.on_message = lambda _c, _u, message: seen.update({message.topic: (time.monotonic(), message.payload)})
        watcher.client.subscribe([("bench/mark/+", 0), (received, 0)])
        watcher.next()

    bridge = ["connection up", f"address {upstream.mqtt}", "topic bench/# out 1", "cleansession false", "restart_timeout 1"]
    with mosquitto(nodelay, "max_inflight_messages 1000", *bridge) as local, Device(local, V3) as device:
        with upstream, Device(upstream, V3) as watcher:
            watch(watcher)
            wait_until(lambda: device.publish("bench/mark/linked", b"") and "bench/mark/linked" in seen)
        device.publish("bench/mark/first", b"")
        publish(load, local, 20, messages)
        device.publish("bench/mark/last", b"")
        local.process.send_signal(signal.SIGSTOP)
        with upstream, Device(upstream, V3) as watcher:
            watch(watcher)
            local.process.send_signal(signal.SIGCONT)
            wait_until(lambda: "bench/mark/last" in seen, timeout_s=DRAIN_TIMEOUT_S)
            wait_until(lambda: received in seen and int(seen[received][1]) >= messages)
    return messages / (seen["bench/mark/last"][0] - seen["bench/mark/first"][0])


def idle(connections: int, make: Callable[[], Broker | Rival]) -> float:
    """The first connection is left out, since it sets up what all share."""
    resident = []
    with ExitStack() as stack, make() as server:
        for number in range(connections):
            connection = stack.enter_context(packets.Connection(server))
            assert connection.ask(packets.connect(V3, f"idle{number}", keep_alive=3600)) == b"\x20\x02\0\0"
            if number in (0, connections - 1):
                time.sleep(3)
                resident.append(int(Path(f"/proc/{server.process.pid}/statm").read_text().split()[1]))
    return (resident[1] - resident[0]) * resource.getpagesize() / (connections - 1)


@dataclass
class Comparison:
    title: str
    rival: str
    target: str
    unit: str = "/s"
    better: Better = "higher"


def compare(what: Comparison, rounds: int, ours: Callable[[], float], theirs: Callable[[], float]) -> None:
    print(f"{what.title}, against {what.rival}")
    results = []
    for round_index in range(rounds):
        figures = {run: run() for run in ((theirs, ours) if round_index % 2 else (ours, theirs))}
        results.append((figures[ours], figures[theirs]))
        for system, value in zip((DANUBE, what.rival), results[-1], strict=True):
            record("The edge", what.title, system, value, what.unit, what.better)
        print("  Danube {:,.0f}, rival {:,.0f}".format(*results[-1]), flush=True)
    danube, rival = map(statistics.median, zip(*results, strict=True))
    print(f"  medians: Danube {danube:,.0f}, rival {rival:,.0f}, ratio {danube / rival:.2f} (target {what.target})")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--only", choices=["ingest", "drain", "idle"])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--percent", type=int, default=100, help="of 1,000,000 messages and 10,000 idle connections")
    options = parser.parse_args()
    messages, connections = options.percent * 10_000, options.percent * 100
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    with tempfile.TemporaryDirectory() as folder:
        load = Path(folder, "load")
        subprocess.run(["cc", "-O2", "-o", load, Path(__file__).with_name("load.c")], check=True)
        for window in WINDOWS if options.only in (None, "ingest") else ():
            runs = [partial(ingest, load, window, messages, make) for make in (Edge, mosquitto)]
            compare(Comparison(f"MQTT publish, {window} in flight per connection", "Mosquitto", ">= 1"), options.rounds, *runs)
        if options.only in (None, "drain"):
            runs = [partial(drain, load, messages) for drain in (drain_danube, drain_mosquitto)]
            compare(Comparison("Forward a backlog", "Mosquitto", ">= 5"), options.rounds, *runs)
        if options.only in (None, "idle"):
            runs = [partial(idle, connections, make) for make in (Edge, nats)]
            compare(Comparison("Memory per idle connection", "NATS", "<= 0.5", " B", "lower"), options.rounds, *runs)


if __name__ == "__main__":
    main()
