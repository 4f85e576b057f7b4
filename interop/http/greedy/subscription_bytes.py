"""One namespace creates more and more subscriptions, on every path that creates one."""

import grpc
import requests
from brokers import TIMEOUT_S

from greedy import Case, Tenant
from greedy._clients import Session, field, join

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


class SubscriptionBytes(Case):
    limit = 256 << 10

    def prepare(self, greedy: Tenant, quiet: Tenant) -> None:
        for tenant in greedy, quiet:
            tenant.create_queue("fanned")
        assert subscribe(greedy, "early") == ""

    def exhaust(self, greedy: Tenant) -> str:
        names = (f"pulled{number}" for number in range(64))
        refusal = greedy.until_refused(lambda: pull(greedy, next(names)))
        assert self.remedy() in greedy.ctl("topics", "create-subscription", "/greedy/fanned", "-s", "created").stderr
        assert self.remedy() in subscribe(greedy, "late", *["x" * 255] * 8)
        session = Session(greedy)
        session.send(join(1, "/greedy/fanned"))
        session.read_until(self.remedy().encode())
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
