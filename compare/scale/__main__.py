"""Runs one case of the group `scale` on the binary in DANUBE_BIN, and prints its phases, process ids and figures."""

import argparse
import signal
from pathlib import Path

from .cluster import Event
from .group import PLANS, WATCH_S, Trial


def positive(text: str) -> int:
    number = int(text)
    if number < 1:
        raise argparse.ArgumentTypeError("it must be at least 1")
    return number


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m scale", description=__doc__)
    add = parser.add_argument
    add("case", choices=PLANS)
    add("events", nargs="*", type=Event, help=f"any of {', '.join(Event)}, in order on one cluster (default: as in the group)")
    add("--size", type=positive, help="the MB of the backlog, or the number of queues or tasks")
    add("--watch", type=positive, default=WATCH_S, metavar="SECONDS", help="how long to watch after the set-up and each event")
    add("--logs", type=Path, metavar="DIR", help="keep the brokers' logs here")
    options = parser.parse_args()
    # Ends the brokers and removes their data, as Ctrl-C does.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    plan = PLANS[options.case]
    for events in [options.events] if options.events else plan.series:
        Trial(plan.case, options.size or plan.size, events, options.watch).run(options.logs)


if __name__ == "__main__":
    main()
