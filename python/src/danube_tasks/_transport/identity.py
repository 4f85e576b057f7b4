"""Describes this process for the broker's list of workers."""

import os
import re
import secrets
import socket

# `cargo xtask fix` keeps this equal to the package's version.
VERSION = "0.5.0"
# Tells apart containers that have the same host name and process id.
INSTANCE = secrets.token_hex(4)


def process_header() -> tuple[str, str]:
    """Returns the request header. It is built for each stream, because a forked child has another process id."""
    host = re.sub(r"[^A-Za-z0-9._-]", "-", socket.gethostname())
    library = f"library=danube-tasks-python; version={VERSION}"
    return "x-danube-process", f"host={host}; pid={os.getpid()}; instance={INSTANCE}; {library}"
