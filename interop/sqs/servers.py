"""The brokers and moto that the tests share. Each deployment is started once, and ends with the process."""

import atexit
import os
import sys
from contextlib import ExitStack
from dataclasses import dataclass
from functools import cache

from brokers import Broker, Process, free_address, host_port, is_listening

# Clients must find no real credentials, endpoints or proxies.
for variable in list(os.environ):
    if variable.startswith(("AWS_", "CELERY_")) or variable.lower().endswith(("_proxy", "_ca_bundle")):
        del os.environ[variable]
os.environ.update(AWS_EC2_METADATA_DISABLED="true", AWS_CONFIG_FILE=os.devnull, AWS_SHARED_CREDENTIALS_FILE=os.devnull)

_at_exit = ExitStack()
atexit.register(_at_exit.close)


@dataclass
class Deployment:
    endpoints: list[str]
    #: The broker that `ctl` calls; moto has none.
    broker: Broker | None = None
    ca: str | None = None
    admin_token: str = "dummy"

    @classmethod
    def of(cls, *brokers: Broker) -> "Deployment":
        first = brokers[0]
        endpoints = [broker.http_url for broker in brokers]
        if first.ca:
            return cls(endpoints, first, str(first.ca), first.admin_token())
        return cls(endpoints, first)

    def ctl(self, *arguments: str) -> str:
        return self.broker.ctl(*arguments)


@cache
def standalone() -> Deployment:
    return Deployment.of(_at_exit.enter_context(Broker()))


@cache
def secured_cluster() -> Deployment:
    return Deployment.of(*_at_exit.enter_context(Broker.cluster(secured=True)))


@cache
def moto() -> Deployment:
    address = free_address()
    host, port = host_port(address)
    server = _at_exit.enter_context(Process())
    server.spawn([sys.executable, "-m", "moto.server", "--host", host, "--port", port], os.environ)
    server.wait_until(lambda: is_listening(address))
    return Deployment([f"http://{address}"])
