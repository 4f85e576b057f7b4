"""Logs an outage once for all calls that retry through it, and distinguishes an outage from a wrong address."""

import time

from .._errors import Away, Refused
from .io import log

# The number of failures in a row at which a warning is logged.
WARN_AT_FAILURES = 5


class Foreign(Away):
    """Something else than a broker has refused a call. A proxy does that during a restart, and so does a wrong address."""


class Outages:
    """The outage state that a client's calls share.

    The address counts as wrong if no broker has ever answered, and a server that is not a broker has refused calls for
    `patience_s`.
    """

    def __init__(self, patience_s: float) -> None:
        self.has_reached_broker = False
        # Maps each logged outage warning to the calls that are still retrying because of that outage.
        self.reported: dict[str, set[Retries]] = {}
        self._patience_s = patience_s
        self._first_foreign_at: float | None = None

    def check_address(self, why: Away) -> None:
        if isinstance(why, Foreign) and not self.has_reached_broker:
            if self._first_foreign_at is None:
                self._first_foreign_at = time.monotonic()
            if time.monotonic() - self._first_foreign_at >= self._patience_s:
                raise Refused(str(why)) from None


class Retries:
    """Counts and logs the consecutive failures of one call."""

    def __init__(self, outages: Outages) -> None:
        self._outages = outages
        self._failures = 0
        self._warning = ""

    def failed(self, why: Away) -> None:
        """Counts and logs a failure. Raises `Refused` if the address turns out to be wrong."""
        self._outages.check_address(why)
        self._failures += 1
        if self._failures != WARN_AT_FAILURES:
            return log.debug("%s; trying again", why)
        self._warning = str(why)
        if self._warning not in self._outages.reported:
            log.warning("%s; trying again", why)
        self._outages.reported.setdefault(self._warning, set()).add(self)

    def succeeded(self) -> None:
        self._outages.has_reached_broker = True
        if self in self._outages.reported.get(self._warning, ()):
            del self._outages.reported[self._warning]
            log.info("connected again")
        self._failures, self._warning = 0, ""

    def give_up(self) -> None:
        if waiting := self._outages.reported.get(self._warning):
            waiting.discard(self)
            if not waiting:
                del self._outages.reported[self._warning]
        self._failures, self._warning = 0, ""
