"""A backend for Django's tasks API, and the app that has its table and its commands.

`enqueue` inserts a row into the outbox in the caller's transaction. `manage.py danube_worker` relays the rows and runs the tasks.
"""

from ._backend import Backend, named
from ._errors import UnknownTask, WorkerLost
from ._extensions import current_context, enqueue_options

__all__ = ["Backend", "UnknownTask", "WorkerLost", "current_context", "enqueue_options", "named"]
