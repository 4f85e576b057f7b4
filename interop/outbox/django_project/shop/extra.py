"""Only the option `imports` makes a worker import this."""

from .tasks import api


@api.task
def listed() -> str:
    return "listed"
