"""What can go wrong. A time limit that is reached is Python's own `TimeoutError`."""


class DanubeError(Exception):
    """Any of these."""


class Refused(DanubeError):
    """The broker said no, and why; the same call would be refused again."""


class LeaseLost(DanubeError):
    """The task is this worker's no more."""


class NoResponder(DanubeError):
    """Nobody receives from the topic, so the request was not published."""


class ResponderLost(DanubeError):
    """Whoever had the request did not reply. It may still run."""


class RequestFailed(DanubeError):
    """The worker raised an exception; this has its words."""


class Away(DanubeError):
    """No broker serves it at the moment. The package tries again by itself."""
