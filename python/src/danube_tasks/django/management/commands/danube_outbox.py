import sys
from functools import partial
from typing import Any

from django.core.management import BaseCommand, CommandParser

from ...._processes.command import as_usage_error
from ...._values.duration import seconds
from ....outbox._commands import add_inspection_commands, retry, show_status
from ..._command import add_backend_option, as_command_error, backend_of
from ..._stores import store_of


class Command(BaseCommand):
    help = "Shows the tasks that wait for the relay, and queues refused ones again."

    def add_arguments(self, parser: CommandParser) -> None:
        for command in add_inspection_commands(parser.add_subparsers(dest="action", required=True)):
            add_backend_option(command)

    @as_command_error()
    def handle(self, *args: Any, **options: Any) -> None:
        new_store = partial(store_of, backend_of(options["backend"])._options.database_alias())
        if options["action"] == "retry":
            return retry(new_store, options["topic"], options["tickets"])
        with as_usage_error():
            max_age_s = None if options["max_age"] is None else seconds(options["max_age"])
        if code := show_status(new_store, max_age_s, options["json"]):
            sys.exit(code)
