"""Keeps the errors of Sentry's and OpenTelemetry's SDKs away from tasks and submits."""

from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from typing import Any

from .._transport.io import log

_LOGGED_MAX = 64
_logged: set[tuple[str, type]] = set()


@contextmanager
def tolerating(sdk: str) -> Iterator[None]:
    """Suppresses any error that the block raises, and logs the first error of each type for each SDK."""
    try:
        yield
    except Exception as error:
        if (sdk, type(error)) not in _logged and len(_logged) < _LOGGED_MAX:
            _logged.add((sdk, type(error)))
            log.warning("a call of %s failed, so its data is incomplete; tasks are not affected", sdk, exc_info=True)


class Tolerated:
    """Runs a block within a context manager of a telemetry SDK, or without the manager if entering it fails.

    The block's exceptions are not passed to the manager.
    """

    def __init__(self, sdk: str, manager: AbstractContextManager[Any]) -> None:
        self._sdk = sdk
        self._manager = manager
        self._stack = ExitStack()

    def __enter__(self) -> None:
        with tolerating(self._sdk):
            self._stack.enter_context(self._manager)

    def __exit__(self, *_error: object) -> None:
        with tolerating(self._sdk):
            self._stack.close()
