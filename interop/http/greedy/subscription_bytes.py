"""One namespace attaches more and more consumers, and creates subscriptions on every path that creates one."""

import grpc
import requests
from brokers import TIMEOUT_S

from greedy import Case, Tenant
from greedy._clients import NativeStream, field, join

COMPATIBLE_SHARED = 1


def pull(tenant: Tenant, subscription: str) -> requests.Response:
    return tenant.api.post(f"/topics/{tenant.name}/fanned:pull", json={"subscription": subscription})


def subscribe(tenant: Tenant, consumer: str, *key_filters: str) -> str:
    """Stores a consumer of the subscription `known`. Returns the error, or an empty text."""
    request = field(2, f"/{tenant.name}/fanned") + field(3, consumer) + field(4, "known") + field(5, COMPATIBLE_SHARED)
    request += b"".join(field(6, glob) for glob in key_filters)
    try:
        tenant.channel().unary_unary("/danube.ConsumerService/Subscribe")(request, TIMEOUT_S, tenant.metadata)
    except grpc.RpcError as error:
        return str(error)
    return ""


def pass_through(tenant: Tenant, consumer: str, filter_count: int) -> str:
    """Attaches a consumer that the catalog does not store, and disconnects. Returns the first response."""
    options = field(1, 1) + field(2, "known") + field(3, consumer) + field(5, "x" * 1000) * filter_count
    stream = NativeStream(tenant)
    stream.send(field(4, options) + field(5, field(1, 1) + field(2, f"/{tenant.name}/churned")))
    response = stream.read_until(b"churned")
    stream.close()
    return response.decode(errors="replace")


class SubscriptionBytes(Case):
    limit = 256 << 10

    def prepare(self, greedy: Tenant, quiet: Tenant) -> None:
        for tenant in greedy, quiet:
            tenant.create_queue("fanned")
        assert subscribe(greedy, "early") == ""

    def exhaust_with_departed_consumers(self, greedy: Tenant) -> None:
        topic = greedy.create_queue("churned")
        assert self.remedy() not in pass_through(greedy, "first", 0)
        assert any(self.remedy() in pass_through(greedy, f"passing{number}", 16) for number in range(8))
        assert self.remedy() not in pass_through(greedy, "passing0", 16), "a known consumer can return"
        self.broker.ctl("topics", "delete", topic)

    def exhaust(self, greedy: Tenant) -> str:
        self.exhaust_with_departed_consumers(greedy)
        names = (f"pulled{number}" for number in range(64))
        refusal = greedy.until_refused(lambda: pull(greedy, next(names)))
        assert self.remedy() in greedy.ctl("topics", "create-subscription", "/greedy/fanned", "-s", "created").stderr
        assert self.remedy() in subscribe(greedy, "late", *["x" * 255] * 8)
        stream = NativeStream(greedy)
        stream.send(join(1, "/greedy/fanned"))
        stream.read_until(self.remedy().encode())
        # What is stored goes on working.
        assert subscribe(greedy, "early") == ""
        assert pull(greedy, "pulled0").status_code == 200
        return refusal

    def use(self, quiet: Tenant) -> None:
        assert pull(quiet, "new").status_code == 200
        assert subscribe(quiet, "new") == ""

    def release(self, tenant: Tenant) -> None:
        """Subscriptions outlive a token."""
        self.broker.ctl("topics", "delete", f"/{tenant.name}/fanned")
