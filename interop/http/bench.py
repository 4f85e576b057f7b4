"""Measures 1 KiB publishes against `/healthz`, and 1,000 queues against one, by turns.

Needs `wrk` and an optimised binary, and takes about a minute:

    PYTHONPATH=interop/common DANUBE_BIN=target/release/danube python3 interop/http/bench.py
"""

import argparse
import re
import shutil
import statistics
import subprocess
import sys
from contextlib import closing
from http.client import HTTPConnection

from brokers import TIMEOUT_S, Broker
from samples import DANUBE, queues_label, record

# Every workload runs through this script, so that wrk does the same work for each.
SCRIPT = """
local requests, turn = {}, 0
function init(args)
  requests[1] = wrk.format("GET", "/healthz")
  for queue = 1, tonumber(args[1]) do
    requests[queue] = wrk.format("POST", "/v1/topics/default/q" .. queue .. ":publish", nil, string.rep("x", 1024))
  end
end
function request()
  turn = turn % #requests + 1
  return requests[turn]
end
"""


def create_queues(broker: Broker, count: int) -> None:
    with closing(HTTPConnection(broker.http, timeout=TIMEOUT_S)) as connection:
        for queue in range(1, count + 1):
            connection.request("POST", f"/v1/topics/default/q{queue}:publish", b"x")
            response = connection.getresponse()
            body = response.read()
            assert response.status == 200, body


def measure(broker: Broker, queues: int, options: argparse.Namespace) -> float:
    """Returns the requests per second to this many queues, or with 0 to `/healthz`."""
    script = broker.home / "load.lua"
    script.write_text(SCRIPT)
    command = ["wrk", "-t1", f"-c{options.connections}", f"-d{options.seconds}s", "--timeout", "30s", "-s", str(script)]
    output = subprocess.check_output([*command, broker.http_url, "--", str(queues)], text=True)
    rate = re.search(r"Requests/sec:\s+([\d.]+)", output)
    if not rate or "Non-2xx" in output or "Socket errors" in output:
        sys.exit(f"some requests failed:\n{output}")
    return float(rate[1])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=3)
    parser.add_argument("--connections", type=int, default=256)
    parser.add_argument("--queues", type=int, default=1000)
    options = parser.parse_args()
    if not shutil.which("wrk"):
        sys.exit("wrk is missing: apt-get install wrk")
    to_healthz, to_one = [], []
    for _ in range(options.rounds):
        # A new broker for each round bounds the disk space.
        with Broker() as broker:
            create_queues(broker, options.queues)
            healthz, one, many = [measure(broker, queues, options) for queues in (0, 1, options.queues)]
        record("HTTP and SQS", "HTTP `/healthz`", DANUBE, healthz)
        record("HTTP and SQS", "HTTP publish, one queue", DANUBE, one)
        record("HTTP and SQS", f"HTTP publish, {queues_label(options.queues)}", DANUBE, many)
        print(f"/healthz {healthz:,.0f}/s, one queue {one:,.0f}/s, {options.queues:,} queues {many:,.0f}/s", flush=True)
        to_healthz.append(one / healthz)
        to_one.append(many / one)
    for name, ratios in [("publish with fsync to /healthz", to_healthz), (f"{options.queues:,} queues to one", to_one)]:
        print(f"{name}: median {statistics.median(ratios):.2f}, from {min(ratios):.2f} to {max(ratios):.2f}")


if __name__ == "__main__":
    main()
