"""The release workflow's test of the installed wheels, on each platform. It starts its own broker and workers."""

import os
import subprocess
import sys
from pathlib import Path

from danube_tasks import SyncClient, SyncContext, worker
from danube_tasks.testing import sync_local_broker

TIMEOUT_S = 120


@worker("smoke", retries=3)
def double(ctx: SyncContext) -> int:
    """Crashes its process on the first attempt, which the supervisor must survive."""
    if ctx.attempt == 1:
        os._exit(1)
    return 2 * int(ctx.data)


def main() -> None:
    with sync_local_broker() as broker, SyncClient(broker.url) as client:
        task = client.submit("smoke", 21)
        broker.kill()
        broker.start()
        command = [sys.executable, "-m", "danube_tasks", "worker", "smoke", "--processes=1", "--max-memory-per-child=1GiB"]
        environment = {**os.environ, "DANUBE_SERVICE_ADDR": broker.url}
        with subprocess.Popen(command, cwd=Path(__file__).parent, env=environment) as supervisor:
            try:
                assert client.result(task, timeout=TIMEOUT_S) == 42
                supervisor.terminate()
                assert supervisor.wait(TIMEOUT_S) == 0
            finally:
                supervisor.kill()
    print("a task has survived a killed broker and a crashed child process")


if __name__ == "__main__":
    main()
