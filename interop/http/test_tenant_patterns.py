"""Nothing that another tenant creates changes the answer to a route, an RPC or a command that takes a pattern."""

import json
import re
import subprocess
import unittest
from collections.abc import Callable
from typing import Any

import grpc
from brokers import DANUBE, TIMEOUT_S, Broker
from google.protobuf import json_format, message_factory
from harness import Api, assert_becomes, ok
from test_secured import CONTROL, QUEUES, TASKS, Grpc
from test_steps import LONG_LEASE_MS, apply, step, wait

PATTERNS = ["/*/jobs", "/**", "/*/theirs", "/other/*"]
#: The fields that hold a duration or a rate, and the times and durations within a value.
TIMED_FIELD = re.compile(r".*_ms|.*_per_s")
TIME = re.compile(r"\b\d{13}\b|[\d.]+ m?s\b")
PULL = {"subscription": "workers"}
BODIES = {"pull": PULL, "attach": PULL | {"consumer": "c"}}


def steady(value: Any) -> Any:
    """Returns an answer without what changes as time passes."""
    if isinstance(value, dict):
        return {key: steady(item) for key, item in value.items() if not TIMED_FIELD.fullmatch(key)}
    return [steady(item) for item in value] if isinstance(value, list) else TIME.sub("TIME", str(value))


class TenantPatterns(unittest.TestCase):
    """`own` and `other` each administer the namespace of that name."""

    maxDiff = None

    def setUp(self) -> None:
        self.broker = self.enterContext(Broker(secured=True, config={"bootstrap_namespaces": ["own", "other"]}))
        self.token = self.administrator("own")
        self.own = self.enterContext(Api(self.broker, self.token))
        self.other = self.enterContext(Api(self.broker, self.administrator("other")))
        self.task = self.run_workflow(self.own, "/own/jobs")
        assert_becomes(self.sampled_figures, [1, 0, 0])

    def sampled_figures(self) -> list[int]:
        total = self.broker.ctl_json("overview")["total"]
        return [total[name] for name in ("backlog", "in_flight", "consumers")]

    def administrator(self, namespace: str) -> str:
        principal = ["--principal-type", "service_account", "--principal-name", namespace]
        scope = ["--scope", "namespace", "--resource", namespace]
        self.broker.ctl("security", "bindings", "create", namespace, *principal, "--roles", "admin", *scope)
        return self.broker.ctl("security", "tokens", "issue", "--subject", namespace, "--ttl", "1h")

    def run_workflow(self, api: Api, topic: str) -> str:
        """Leaves a parked task with a name, a key, a tree and a step, and no worker that could time out."""
        message = {"text": "job", "key": "k", "attributes": {"x-danube-root-msg-id": "tree"}}
        api.call(f"/topics{topic}:start", task_name="order", message=message)
        (lease,) = api.pull(topic, worker="w", lease_ms=LONG_LEASE_MS)
        apply(api, record=[step(lease, 0)])
        apply(api, park=[wait(lease, 1)])
        api.pull(topic, wait_ms=0, worker="w", leave=True)
        return lease["id"]

    def fill_other_namespace(self) -> None:
        for topic in "/other/jobs", "/other/theirs":
            self.run_workflow(self.other, topic)
            self.other.publish(topic)
        self.broker.ctl("topics", "create", "/other/live", "--intent", "realtime")
        self.broker.ctl("topics", "create", "/other/wide", "--intent", "task_queue", "--partitions", 2)
        self.other.call("/topics/other/wide:subscribe", subscription="foreign")
        self.other.call("/topics/other/wide:pause", is_paused=True)
        self.other.pull("/**", wait_ms=0, peek=True)

    def routes(self, pattern: str) -> dict[str, Any]:
        """Calls every route of a topic, so that one that learns to take a pattern is covered too."""
        calls: list[tuple[str, str, Any, Any]] = []
        for path, methods in ok(self.own.get("/openapi.json"))["paths"].items():
            if path.startswith("/v1/topics/"):
                verb = path.partition(":")[2]
                body = BODIES.get(verb, {}) if "post" in methods else None
                calls.append(("GET" if body is None else "POST", f"/topics{pattern}:{verb}", None, body))
        for verb in "unfinished", "depth":
            calls.append(("GET", f"/topics{pattern}:{verb}", {"subscription": "foreign"}, None))
        for query in {}, {"cursor": "start"}, {"task_name": "order"}, {"key": "k"}, {"root": "tree"}:
            calls.append(("GET", "/tasks", {"topic": pattern} | query, None))
        answers = {}
        for method, path, query, body in calls:
            response = self.own.request(method, path, params=query, json=body)
            answers[f"{method} {path} {query}"] = response.status_code, response.json()
        return {call: [status, steady(body)] for call, (status, body) in answers.items()}

    def call_rpcs(self, *calls: tuple[str, str, dict[str, Any]]) -> dict[str, Any]:
        client = Grpc(self, self.broker)
        answers = {}
        for service, name, fields in calls:
            method = client.pool.FindServiceByName(service).methods_by_name[name]
            request = json_format.ParseDict(fields, message_factory.GetMessageClass(method.input_type)())
            call = client.channel.unary_unary(f"/{service}/{name}")
            try:
                encoded = call(request.SerializeToString(), TIMEOUT_S, [("authorization", f"Bearer {self.token}")])
            except grpc.RpcError as error:
                answers[f"{name} {fields}"] = [error.code().name, error.details()]
            else:
                response = message_factory.GetMessageClass(method.output_type).FromString(encoded)
                answers[f"{name} {fields}"] = steady(json_format.MessageToDict(response, preserving_proto_field_name=True))
        return answers

    def run_command(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = [str(DANUBE), *arguments, "--ca", str(self.broker.ca), "--token", self.token]
        return subprocess.run(command, env=self.broker.client_environment(), capture_output=True, text=True, timeout=TIMEOUT_S)

    def run_commands(self, *commands: str) -> dict[str, Any]:
        answers = {}
        for command in commands:
            done = self.run_command("ctl", *command.split(), "--output", "json")
            self.assertNotIn("Usage:", done.stderr)
            answers[command] = [done.returncode, steady(json.loads(done.stdout or "null")), done.stderr]
        return answers

    def assert_unchanged(self, ask: Callable[[str], dict[str, Any]]) -> None:
        before = {pattern: ask(pattern) for pattern in PATTERNS}
        self.fill_other_namespace()
        for pattern in PATTERNS:
            for call, answer in ask(pattern).items():
                with self.subTest(call):
                    self.assertEqual(answer, before[pattern][call])

    def test_routes(self) -> None:
        self.assert_unchanged(self.routes)
        self.assertEqual([task["id"] for task in ok(self.own.get("/topics/*/jobs:unfinished"))["tasks"]], [self.task])

    def test_the_rpcs_of_workers(self) -> None:
        self.assert_unchanged(
            lambda pattern: self.call_rpcs(
                (QUEUES, "Pull", {"topic": pattern} | PULL),
                (QUEUES, "Attach", {"topic": pattern, "consumer_name": "c"} | PULL),
                (QUEUES, "ListPartitions", {"topic": pattern}),
            )
        )

    def test_the_rpcs_of_operators(self) -> None:
        self.assert_unchanged(
            lambda pattern: self.call_rpcs(
                (TASKS, "ListTasks", {"topic": pattern}),
                (TASKS, "GetDepth", {"topic": pattern}),
                (TASKS, "ExportTasks", {"topic": pattern}),
                (CONTROL, "Overview", {"search": pattern, "limit": 100}),
                (CONTROL, "ListWorkers", {"queue": pattern, "limit": 100}),
                (CONTROL, "ListTemplates", {"pattern": pattern}),
                (CONTROL, "DeleteTemplate", {"pattern": pattern}),
            )
        )

    def test_commands(self) -> None:
        self.assert_unchanged(
            lambda pattern: self.run_commands(
                f"tasks list --topic {pattern}",
                f"tasks depth --topic {pattern}",
                f"tasks tree tree --topic {pattern}",
                f"tasks cancel no-tree --topic {pattern} --yes",
                f"topics why {pattern}",
                f"workers list --topic {pattern}",
                f"overview --search {pattern}",
                f"templates get {pattern}",
                f"templates delete {pattern} --yes",
                f"security bindings list --scope topic --resource {pattern}",
            )
        )

    def test_a_stream_joins_only_the_topics_of_its_tenant(self) -> None:
        self.other.publish("/other/events", b"theirs")
        self.own.publish("/own/events", b"mine")
        done = self.run_command("consume", "-t", "/*/events", "--subscription", "reader", "--from", "earliest", "--count", "1")
        self.assertEqual(done.returncode, 0, done.stderr)
        self.assertIn("mine", done.stdout)
        self.assertNotIn("other", done.stdout + done.stderr)
        self.assertEqual(self.broker.ctl_json("topics", "describe", "/other/events")["subscriptions"], [])

    def test_an_export_is_refused_if_it_would_leave_out_a_queue_that_the_caller_can_see(self) -> None:
        self.run_workflow(self.own, "/own/more")
        reader = self.enterContext(Api(self.broker, self.broker.grant("reader", "ReadPayload", resource="/own/jobs")))
        self.assertEqual([task["id"] for task in ok(reader.get("/topics/own/*:unfinished"))["tasks"]], [self.task])
        self.broker.ctl("security", "roles", "create", "sees", "--permissions", "Lookup")
        principal = ["--principal-type", "service_account", "--principal-name", "reader"]
        self.broker.ctl("security", "bindings", "create", "sees", *principal, "--roles", "sees", "--scope", "cluster")
        self.assertEqual(reader.get("/topics/own/*:unfinished").status_code, 403)
