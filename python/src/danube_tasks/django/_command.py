"""What the management commands have in common."""

import argparse
from collections.abc import Iterator
from contextlib import contextmanager

from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError

from .._errors import DanubeError
from .._processes.command import UsageError
from .._values.escaping import escape_lines
from ._api import task_backends
from ._backend import Backend


def add_backend_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--backend", default="default", metavar="ALIAS", help="the alias in TASKS (default: default)")


def backend_of(alias: str) -> Backend:
    if alias not in task_backends or not isinstance(backend := task_backends[alias], Backend):
        raise UsageError(f"TASKS has no alias {alias!r} with the backend danube_tasks.django.Backend")
    return backend


@contextmanager
def as_command_error() -> Iterator[None]:
    try:
        yield
    except (UsageError, ImproperlyConfigured, DanubeError) as error:
        raise CommandError(escape_lines(str(error)), returncode=1 if isinstance(error, DanubeError) else 2) from None
