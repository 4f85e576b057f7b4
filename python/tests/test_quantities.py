"""Every argument and flag for a duration or a size takes the forms of docs/reference/input.md."""

import argparse
import inspect
import re
import sys
import unittest
from contextlib import AbstractAsyncContextManager, AbstractContextManager, contextmanager
from datetime import timedelta
from typing import Unpack, get_args, get_origin
from unittest import mock

import danube_tasks
from danube_tasks import Client, Context, SyncClient, SyncContext, _cli, django, outbox, pydantic_ai, testing
from danube_tasks._processes.memory import parse_size
from danube_tasks._transport.io import block
from danube_tasks._values import duration
from danube_tasks.django._options import Options as DjangoOptions
from danube_tasks.django._options import parse_options
from danube_tasks.testing import TestContext, sync_local_broker
from django.core.management import find_commands, load_command_class
from support import HOME

# Finds the arguments that should be annotated as durations or sizes, but are not.
QUANTITY = re.compile(r"(.*_)?(timeout|delay|grace|ttl|backoff|interval|window|age|duration|seconds|s|ms|size|bytes|memory.*)")
# `defer` refuses these in any form, and only the package creates the two exceptions.
EXEMPT = {("defer", "delay"), ("defer", "expires"), ("Parked", "timeout_ms"), ("Held", "timeout_ms")}
MARKER = "1h 17 min"


class Parsed(BaseException):
    """Ends a call whose argument has reached the parser."""


def examples(row):
    page = (HOME.parent / "docs/reference/input.md").read_text()
    return re.findall("`(.*?)`", re.search(rf"^\| {row} \|(.*?)\|", page, re.MULTILINE)[1])


def public_callables():
    """Yields each function and class, and each method with its class."""
    for module in (danube_tasks, django, outbox, testing, pydantic_ai):
        for found in filter(callable, (getattr(module, name) for name in module.__all__)):
            if inspect.isfunction(found) or inspect.isfunction(found.__init__):
                yield None, found
            for name, method in vars(found).items():
                if inspect.isfunction(method) and not name.startswith("_"):
                    yield found, method


def quantities_of(function):
    annotations = {}
    for name, parameter in inspect.signature(function).parameters.items():
        if get_origin(parameter.annotation) is Unpack:
            annotations.update(get_args(parameter.annotation)[0].__annotations__)
        else:
            annotations[name] = parameter.annotation
    return [name for name, annotation in annotations.items() if timedelta in get_args(annotation) or QUANTITY.fullmatch(name)]


def flags_of(parser, command=()):
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for name, subcommand in action.choices.items():
                yield from flags_of(subcommand, (*command, name))
        elif action.metavar in ("DURATION", "SIZE") or QUANTITY.fullmatch(action.dest):
            yield command, action


class Quantities(unittest.TestCase):
    @contextmanager
    def reaches_parser(self, label):
        parse = duration._parse

        def intercept(text):
            if text == MARKER:
                raise Parsed
            return parse(text)

        with self.subTest(label), mock.patch.object(duration, "_parse", intercept), self.assertRaises(Parsed):
            yield

    def test_every_duration_and_size_takes_the_documented_forms(self):
        seconds = [0.5, 30, 300, 5_400, 5_400, 7 * 86_400, 14 * 86_400, 30]
        self.assertEqual(list(map(duration.seconds, examples("Duration"))), seconds)
        sizes = [1 << 20, 10**9, 1 << 30, 15 * 10**8, 512 << 20, 256 << 20, 1 << 50]
        self.assertEqual(list(map(parse_size, [*examples("Size"), "1Pi"])), sizes)
        with sync_local_broker() as broker, SyncClient(broker.url, timeout=90) as client:
            self.enterContext(mock.patch.dict("os.environ", DANUBE_SERVICE_ADDR=broker.url))
            database = f"host={broker.data_dir}"
            self.check_arguments(client, database)
            self.check_flags(database)
        self.check_django_flags()
        for name in quantities_of(DjangoOptions):
            with self.reaches_parser(f"Django's {name}"):
                parse_options("default", {name: MARKER})

    def check_flags(self, database):
        flags = list(flags_of(_cli._parser()))
        self.assertGreaterEqual(len(flags), 4)
        for command, action in flags:
            if action.metavar == "SIZE":
                self.check_size_flag(action)
                continue
            target = ["--database", database] if "outbox" in command else ["app"]
            line = ["danube-tasks", *command, *target, action.option_strings[0], MARKER]
            with self.reaches_parser(line), mock.patch.object(sys, "argv", line):
                _cli.main()

    def check_size_flag(self, action):
        self.assertEqual(list(map(action.type, examples("Size"))), list(map(parse_size, examples("Size"))))

    def check_django_flags(self):
        # The commands parse their flags before they use a project's backend or database.
        self.enterContext(mock.patch("danube_tasks.django.management.commands.danube_worker.settings", mock.Mock(DEBUG=False)))
        count = 0
        for name in find_commands(f"{django.__path__[0]}/management"):
            command = load_command_class(django.__name__, name)
            self.enterContext(mock.patch(f"{command.__module__}.backend_of"))
            parser = command.create_parser("manage.py", name)
            for subcommand, action in flags_of(parser):
                count += 1
                if action.metavar == "SIZE":
                    self.check_size_flag(action)
                    continue
                line = [*subcommand, action.option_strings[0], MARKER]
                with self.reaches_parser([name, *line]):
                    command.handle(**vars(parser.parse_args(line)))
        self.assertGreaterEqual(count, 3)

    def check_arguments(self, client, database):
        with client.subscribe("news", "reader") as subscription:
            client.publish("news", 1)
            message = subscription.receive(timeout=90)
        instances = {type(each): each for outer in (client, subscription, message) for each in (outer, outer._inner)}
        client.submit("jobs", task_name="first")
        for adapter in ("adapter_of", "async_adapter_of"):
            self.enterContext(mock.patch(f"danube_tasks.outbox._submit.{adapter}"))
        required = {
            **dict.fromkeys(("topic", "queue", "name", "reason", "subscription", "text", "value"), "jobs"),
            **dict.fromkeys(("names", "items"), ["a"]),
            "task": danube_tasks.named("jobs", "first"),
            "database": database,
            "connection": None,
            "function": print,
            "concurrency": 1,
        }
        arguments = [(owner, function, name) for owner, function in public_callables() for name in quantities_of(function)]
        self.assertGreater(len(arguments), 50)
        for owner, function, name in arguments:
            if (function.__name__, name) in EXEMPT:
                continue
            ctx = TestContext(client=instances[Client])
            instances.update({Context: ctx, TestContext: ctx, SyncContext: SyncContext(ctx)})
            with self.reaches_parser(f"{owner and owner.__name__} {function.__name__} {name}"):
                call(function, {**required, "self": instances.get(owner)}, name)


def call(function, required, name):
    """Calls a function of any kind with its required arguments, and with the marker as the argument `name`."""
    parameters = inspect.signature(function).parameters
    # A signal takes the options of a submit only if it may start a task.
    start = {"start": None} if "start" in parameters else {}
    positional = [
        required[parameter.name]
        for parameter in parameters.values()
        if parameter.default is parameter.empty and parameter.kind <= parameter.POSITIONAL_OR_KEYWORD and parameter.name != name
    ]
    result = function(*positional, **start, **{name: MARKER})
    if inspect.iscoroutine(result):
        block(result)
    elif isinstance(result, AbstractContextManager):
        result.__enter__()
    elif isinstance(result, AbstractAsyncContextManager):
        block(result.__aenter__())
