"""Submits tasks in the application's database transaction.

`submit` inserts a row into the table `danube_outbox`, and a relay publishes it after the commit.
"""

from ._relay import Relay
from ._submit import asubmit, atask_id, submit, task_id
from ._table import SCHEMA

__all__ = [
    "SCHEMA",
    "Relay",
    "asubmit",
    "atask_id",
    "submit",
    "task_id",
]
