"""The system checks of a backend. They contact neither the database nor the broker."""

from collections.abc import Iterator, Sequence

from django.apps import apps
from django.core.checks import CheckMessage, Error
from django.core.exceptions import ImproperlyConfigured
from django.db import connections, router

from .._errors import Refused
from ..outbox._checks import check_topic
from ._api import BaseTaskBackend
from ._options import Options, parse_options


def check_backend(backend: BaseTaskBackend, earlier: Sequence[BaseTaskBackend]) -> list[CheckMessage]:
    """Checks a backend. `earlier` has the Danube backends before it in the settings, so that a conflict is reported once."""
    if not apps.is_installed("danube_tasks.django"):
        hint = "Add 'danube_tasks.django' to INSTALLED_APPS, and run `manage.py migrate`."
        return [Error(f"TASKS[{backend.alias!r}] needs an app that is not installed.", hint, id="danube.E001")]
    try:
        options = parse_options(backend.alias, backend.options)
    except ImproperlyConfigured as error:
        return [Error(str(error), id="danube.E002")]
    errors = [*_check_database(backend.alias, options), *_check_queues(backend, options)]
    for other in earlier:
        errors += _check_pair(backend, options, other)
    return errors


def _check_database(alias: str, options: Options) -> Iterator[CheckMessage]:
    database = options.database_alias()
    if database not in connections:
        problem = "is not in DATABASES"
    elif connections[database].vendor not in ("postgresql", "sqlite"):
        problem = "is neither PostgreSQL nor SQLite"
    elif not router.allow_migrate_model(database, apps.get_model("danube", "OutboxRow")):
        problem = "does not get the table danube_outbox, because a router's allow_migrate refuses the app 'danube'"
    else:
        return
    yield Error(f"TASKS[{alias!r}] uses the database {database!r}, which {problem}.", id="danube.E003")


def _check_queues(backend: BaseTaskBackend, options: Options) -> Iterator[CheckMessage]:
    for queue_name in sorted(backend.queues, key=str):
        try:
            check_topic(options.topic(queue_name))
        except (Refused, TypeError) as error:
            yield Error(f"TASKS[{backend.alias!r}] has the queue {queue_name!r}: {error}.", id="danube.E004")


def _check_pair(backend: BaseTaskBackend, options: Options, other: BaseTaskBackend) -> Iterator[CheckMessage]:
    try:
        others = parse_options(other.alias, other.options)
    except ImproperlyConfigured:
        return
    both = f"TASKS[{other.alias!r}] and TASKS[{backend.alias!r}]"
    if options.database_alias() == others.database_alias() and options.access() != others.access():
        hint = "A relay publishes every row of its database. Give both the same url, token and ca, or each its own database."
        yield Error(f"{both} share a database, but not their access to the broker.", hint, id="danube.E005")
    if options.access().url == others.access().url and (shared := _topics(backend, options) & _topics(other, others)):
        hint = "Give them different QUEUES, or one of them the option prefix."
        yield Error(f"{both} share the topic {min(shared)}, and would run each other's tasks.", hint, id="danube.E006")


def _topics(backend: BaseTaskBackend, options: Options) -> set[str]:
    return {options.topic(str(queue_name)) for queue_name in backend.queues}
