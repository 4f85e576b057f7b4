"""Durable tasks for asyncio, on the Danube message broker.

A `Client` submits tasks and runs `worker` functions. Broken connections, restarts and failovers are waited out; every
decision about a task is the broker's. `danube_tasks.testing` has a broker for tests.
"""

from ._client import Client, run
from ._errors import DanubeError, LeaseLost, NoResponder, Refused, RequestFailed, ResponderLost
from ._message import Options, TaskInfo
from ._worker import Context, Worker, worker

__all__ = [
    "Client",
    "Context",
    "DanubeError",
    "LeaseLost",
    "NoResponder",
    "Options",
    "Refused",
    "RequestFailed",
    "ResponderLost",
    "TaskInfo",
    "Worker",
    "run",
    "worker",
]
