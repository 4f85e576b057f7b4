"""What the `outbox` commands do, once their arguments are parsed."""

import dataclasses
import json
import signal
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from time import sleep

from .._errors import DanubeError
from .._message import topic_name
from ._postgres import PostgresStore
from ._progress import printable
from ._relay import Relay
from ._store import Status


def run_relay(relay: Relay) -> None:
    """Returns after Ctrl-C or SIGTERM. A second signal ends the wait for the broker."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with suppress(KeyboardInterrupt), relay:
        while True:
            # A signal that another thread receives does not end the sleep.
            sleep(0.2)


def show_status(store: PostgresStore, max_age_s: float | None, as_json: bool) -> int:
    """Returns the exit code."""
    with _using(store):
        status = store.status()
    print(json.dumps(dataclasses.asdict(status)) if as_json else _text_of(status))
    if max_age_s is not None and status.oldest_s is not None and status.oldest_s > max_age_s:
        print(f"error: a row has waited for over {max_age_s:g} s; check that a relay runs, and read its log", file=sys.stderr)
        return 1
    return 0


def _text_of(status: Status) -> str:
    oldest = "-" if status.oldest_s is None else f"{status.oldest_s:.1f} s"
    lines = [f"waiting  {status.waiting}", f"claimed  {status.claimed}", f"oldest   {oldest}", f"refused  {status.refused}"]
    lines += (f"  {refusal.rows} for {printable(refusal.topic)}: {printable(refusal.error)}" for refusal in status.refusals)
    return "\n".join(lines)


def retry(store: PostgresStore, topic: str | None, tickets: Sequence[str]) -> None:
    with _using(store):
        count = store.retry([] if topic is None else [topic, topic_name(topic)], tickets)
    print(f"queued {count} refused {'row' if count == 1 else 'rows'} again")


@contextmanager
def _using(store: PostgresStore) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        raise DanubeError(f"cannot use the outbox: {' '.join(str(error).split())}") from None
    finally:
        store.close()
