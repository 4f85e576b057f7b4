"""One namespace stores schedules and checkpoints, and then more delayed tasks than its share has room for."""

import base64
import itertools
import time

import requests
from brokers import wait_until

from greedy import Case, Tenant

CHECKPOINT = base64.b64encode(bytes(8 << 10)).decode()


def schedule(tenant: Tenant, name: str, size: int) -> requests.Response:
    body = {"name": name, "schedule": {"cron": "0 0 29 2 *", "message": "x" * size}}
    return tenant.api.post(f"/topics/{tenant.name}/saved:schedule", json=body)


def save(tenant: Tenant, receipt: str) -> str:
    """Saves a checkpoint, and returns the text of the response."""
    return tenant.api.post("/settle", json={"extend": [{"receipt": receipt, "lease_ms": 600_000, "checkpoint": CHECKPOINT}]}).text


def publish(tenant: Tenant, count: int, **attributes: str) -> requests.Response:
    messages = [{"text": "job", "attributes": attributes}] * count
    return tenant.api.post(f"/topics/{tenant.name}/saved:batch", json={"messages": messages})


def take(tenant: Tenant) -> str:
    tenant.api.publish(f"/{tenant.name}/saved")
    return str(tenant.api.pull(f"/{tenant.name}/saved")[0]["receipt"])


class StateBytes(Case):
    limit = 128 << 10

    def prepare(self, greedy: Tenant, quiet: Tenant) -> None:
        for tenant in greedy, quiet:
            tenant.create_queue("saved")
        self.later = {"x-danube-deliver-at-ms": str(int(time.time() + 86_400) * 1000)}

    def exhaust(self, greedy: Tenant) -> str:
        assert schedule(greedy, "first", 16_000).status_code == 200
        for _ in range(16):
            receipt = take(greedy)
            if self.remedy() in (refusal := save(greedy, receipt)):
                break
        names = (f"further{number}" for number in itertools.count())
        assert self.remedy() in greedy.until_refused(lambda: schedule(greedy, next(names), 16_000))
        # Delayed tasks are counted a second later.
        wait_until(lambda: self.remedy() in publish(greedy, 1000, **self.later).text, "delayed tasks are refused")
        # What adds nothing goes on working.
        assert schedule(greedy, "first", 15_000).status_code == 200
        assert "error" not in publish(greedy, 1).text
        assert not greedy.api.settle(ack=[receipt]).get("refused")
        return refusal

    def use(self, quiet: Tenant) -> None:
        assert schedule(quiet, "first", 10).status_code == 200
        settled = quiet.api.settle(extend=[{"receipt": take(quiet), "lease_ms": 600_000, "checkpoint": "AQ=="}])
        assert not settled.get("refused"), settled
        assert "error" not in publish(quiet, 1, **self.later).text

    def release(self, tenant: Tenant) -> None:
        """The state outlives a token."""
        self.broker.ctl("topics", "delete", f"/{tenant.name}/saved")
