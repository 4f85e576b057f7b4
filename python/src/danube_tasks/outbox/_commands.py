"""Implements the `outbox` commands, and defines the arguments that they share with Django's management command."""

import argparse
import dataclasses
import json
import signal
import sys
import uuid
from collections.abc import Callable, Sequence
from contextlib import suppress
from time import sleep
from typing import Any

from .._message import topic_name
from ._command_call import call_store
from ._progress import printable
from ._relay import Relay
from ._store import Status, Store


def _ticket(text: str) -> str:
    try:
        return str(uuid.UUID(text))
    except ValueError:
        # The error does not repeat the argument, which may be the database's URL with its password.
        raise argparse.ArgumentTypeError("it is not a ticket, which is a UUID") from None


def add_inspection_commands(commands: Any) -> list[argparse.ArgumentParser]:
    """Adds `status` and `retry` to a parser's subcommands, and returns their parsers."""
    status = commands.add_parser("status", help="show the backlog, its age and the refused rows")
    status.add_argument("--max-age", metavar="DURATION", help="exit with 1 if a waiting or refused row is older")
    status.add_argument("--json", action="store_true", help="print JSON")
    retry = commands.add_parser("retry", help="queue refused rows again now")
    retry.add_argument("tickets", nargs="*", type=_ticket, metavar="TICKET", help="only these rows")
    retry.add_argument("--topic", help="only the rows of this topic")
    return [status, retry]


def run_relay(relay: Relay) -> None:
    """Runs the relay until Ctrl-C or SIGTERM. A second signal ends the wait for the broker."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with suppress(KeyboardInterrupt), relay:
        while True:
            # The sleep is short, because a signal that another thread receives does not interrupt it.
            sleep(0.2)


def show_status(new_store: Callable[[], Store], max_age_s: float | None, as_json: bool) -> int:
    """Prints the outbox's status. Returns the exit code, which is 1 if a row has waited for longer than `max_age_s`."""
    status = call_store(new_store, lambda store: store.status())
    print(json.dumps(dataclasses.asdict(status)) if as_json else _text_of(status))
    if max_age_s is not None and status.oldest_s is not None and status.oldest_s > max_age_s:
        remedy = "correct the cause of the refusals, check" if status.refused else "check"
        print(f"error: a row has waited for over {max_age_s:g} s; {remedy} that a relay runs, and read its log", file=sys.stderr)
        return 1
    return 0


def _text_of(status: Status) -> str:
    oldest = "-" if status.oldest_s is None else f"{status.oldest_s:.1f} s"
    lines = [f"waiting  {status.waiting}", f"claimed  {status.claimed}", f"oldest   {oldest}", f"refused  {status.refused}"]
    lines += (f"  {refusal.rows} for {printable(refusal.topic)}: {printable(refusal.error)}" for refusal in status.refusals)
    return "\n".join(lines)


def retry(new_store: Callable[[], Store], topic: str | None, tickets: Sequence[str]) -> None:
    count = call_store(new_store, lambda store: store.retry([] if topic is None else [topic, topic_name(topic)], tickets))
    print(f"queued {count} refused {'row' if count == 1 else 'rows'} again")
