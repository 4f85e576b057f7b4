"""Tells the relays of this process about new rows, so that they need not wait for their next poll."""

import os
from collections.abc import Callable

# A listener runs on the application's thread. Its argument is False if the row's commit is still to come and will not be
# reported, because the driver has no hook for it. The relay then polls at short, growing intervals.
listeners: set[Callable[[bool], None]] = set()


def committed() -> None:
    for listener in tuple(listeners):
        listener(True)


def inserted() -> None:
    for listener in tuple(listeners):
        listener(False)


# A forked child has no relay thread.
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=listeners.clear)
