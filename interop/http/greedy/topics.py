"""One namespace creates many partitions."""

import subprocess

from greedy import Tenant
from greedy._stored import StoredCase


class Topics(StoredCase):
    limit = 256

    def create(self, tenant: Tenant, name: str) -> subprocess.CompletedProcess[str]:
        partitions = 40 if tenant.name == "greedy" else 2
        return tenant.ctl("topics", "create", f"/{name}", "--intent", "realtime", "--partitions", partitions)

    def delete(self, name: str) -> None:
        self.broker.ctl("topics", "delete", f"/{name}")
