"""Counts the fsyncs in series that a call waits for, by making every sync 200 ms slower.

A machine that is so busy that a call takes another 200 ms gives a count that is too high.
"""

import json
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from brokers import TIMEOUT_S, Broker
from danube_tasks import SyncClient, SyncContext, worker
from samples import DANUBE, record
from servers import CLUSTER_LEN, danube_brokers
from settings import Settings

DELAY_S = 0.2
#: Lets the syncs that follow a response end, so that the next call does not wait for them.
PAUSE_S = 2.5 * DELAY_S
TRIES = 2
PULLED = "/default/pulled"
PUSHED = "/default/pushed"


class Counter:
    """Keeps the lowest count of each call, since other load and background syncs can only add to it."""

    def __init__(self, switch: Path) -> None:
        self.switch = switch
        self.counts: dict[str, int] = {}

    @contextmanager
    def count(self, call: str) -> Iterator[None]:
        self.switch.touch()
        began = time.monotonic()
        yield
        count = int((time.monotonic() - began) / DELAY_S)
        self.switch.unlink()
        self.counts[call] = min(count, self.counts.get(call, count))
        time.sleep(PAUSE_S)


@worker(PUSHED)
def echo(ctx: SyncContext[int]) -> int:
    return ctx.data


def post(broker: Broker, path: str, **body: object) -> Any:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"{broker.http_url}/v1{path}", json.dumps(body).encode(), TIMEOUT_S) as response:
        return json.load(response)


def run_calls(broker: Broker, client: SyncClient, counter: Counter) -> None:
    # Over HTTP, the publish, the lease and the ack are one request each.
    with counter.count("a publish"):
        post(broker, f"/topics{PULLED}:publish")
    with counter.count("a lease"):
        (message,) = post(broker, f"/topics{PULLED}:pull", subscription="workers", wait_ms=20_000)["messages"]
    with counter.count("an ack"):
        settled = post(broker, "/settle", ack=[{"receipt": message["receipt"], "result": {"text": "done"}}])
    assert not any(settled.values()), settled
    with counter.count("submit to result"):
        assert client.result(client.submit(PUSHED, 7), timeout=TIMEOUT_S) == 7


def count_fsyncs(brokers: int, library: Path, switch: Path) -> dict[str, int]:
    environment = {"LD_PRELOAD": str(library), "SLOW_SYNC_SWITCH": str(switch)}
    with (
        danube_brokers(brokers, environment=environment) as (broker, *_),
        SyncClient(broker.url) as client,
        client.working(echo),
    ):
        # The first calls also create the queues, their subscriptions and their history topics.
        run_calls(broker, client, Counter(switch.with_name("unused")))
        counter = Counter(switch)
        for _try in range(TRIES):
            run_calls(broker, client, counter)
        return counter.counts


def run(settings: Settings) -> None:
    with tempfile.TemporaryDirectory() as directory:
        library = Path(directory, "slow_sync.so")
        source = Path(__file__).with_name("slow_sync.c")
        subprocess.run(["cc", "-shared", "-fPIC", f"-DDELAY_US={DELAY_S * 1e6:.0f}", "-o", library, source], check=True)
        for _ in range(settings.rounds):
            for deployment, brokers in {"Standalone": 1, "Replicated": CLUSTER_LEN}.items():
                counts = count_fsyncs(brokers, library, Path(directory, "switch"))
                print(f"{deployment}: {counts}")
                for call, count in counts.items():
                    assert count, "the syncs were not slowed down; the broker must be linked dynamically"
                    record("Fsyncs in series", f"{deployment}: {call}", DANUBE, count, "", None)
