"""A greedy tenant exhausts each shared limit, while a quiet tenant and the operator go on working. The cases are in `greedy/`."""

import importlib
import inspect
import os
import re
import unittest
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import grpc
import requests
from brokers import TIMEOUT_S, Broker, wait_until
from greedy import MIB, Case, Tenant
from greedy._clients import field
from greedy._tenant import Receiver
from harness import Api, assert_becomes, events

HERE = Path(__file__).resolve().parent
LIMITS_PAGE = HERE.parents[1] / "docs/reference/limits.md"
MEMORY = "process_resident_memory_bytes"


def documented_limits() -> list[str]:
    """Returns the first cell of each row in the tables of shared limits."""
    section = LIMITS_PAGE.read_text().split("\n## Shared limits\n")[1].split("\n#")[0]
    return re.findall(r"^\| (.+?) \|.*\n(?!\|-)", section, re.MULTILINE)


def key_of(limit: str) -> str:
    return limit.strip("`").removeprefix("limits.").lower().replace(" ", "_")


def case_of(key: str) -> type[Case]:
    assert (HERE / f"greedy/{key}.py").exists(), f"the limit {key} has no case; write greedy/{key}.py"
    module = importlib.import_module(f"greedy.{key}")
    classes = [kind for _, kind in inspect.getmembers(module, inspect.isclass) if kind.__module__ == module.__name__]
    [case] = [kind for kind in classes if issubclass(kind, Case)]
    return case


def get(broker: Broker, path: str, token: str | None = None) -> requests.Response:
    """Sends a request on a new connection, as a probe does."""
    with requests.Session() as session:
        session.trust_env = False
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        return session.get(broker.http_url + path, headers=headers, verify=str(broker.ca), timeout=TIMEOUT_S)


@contextmanager
def brokers_for(key: str, kind: type[Case], receivers: list[Receiver]) -> Iterator[list[Broker]]:
    limits = {} if kind.limit is None else {key: kind.limit}
    config = {**kind.config, "limits": kind.config.get("limits", {}) | limits, "bootstrap_namespaces": ["greedy", "quiet"]}
    environment = {"DANUBE_HTTP__PUSH_HOSTS": ",".join(receiver.host for receiver in receivers)}
    options = {"config": config, "environment": environment, "secured": True, "mqtt": kind.mqtt, "wrapper": kind.wrapper}
    if not kind.cluster:
        with Broker(**options) as broker:
            yield [broker]
        return
    with Broker.cluster(**options) as brokers:
        for line in brokers[0].ctl("brokers", "list").splitlines():
            if any(other.grpc in line for other in brokers[1:]):
                brokers[0].ctl("brokers", "unload", "--broker-id", line.split()[0])
        yield brokers


class Shares(unittest.TestCase):
    def test_no_limit_lets_one_tenant_stop_another(self) -> None:
        limits = documented_limits()
        keys = [key_of(limit) for limit in limits]
        settings = [key_of(limit) for limit in limits if limit.startswith("`limits.")] + ["peer_bytes"]
        self.assertLessEqual({path.stem for path in HERE.glob("greedy/[!_]*.py")}, set(keys), "a case has no limit")
        only = os.environ.get("ONLY_LIMITS")
        for key in only.split(",") if only else keys:
            with self.subTest(limit=key), ExitStack() as stack:
                kind = case_of(key)
                receivers = [stack.enter_context(Receiver()) for _ in range(2)]
                brokers = stack.enter_context(brokers_for(key, kind, receivers))
                metrics = get(brokers[0], "/metrics", brokers[0].admin_token()).text
                self.assertCountEqual(re.findall(r'^danube_limit_capacity\{limit="(\w+)"', metrics, re.MULTILINE), settings)
                greedy = stack.enter_context(Tenant("greedy", brokers[0], receivers[0]))
                quiet = stack.enter_context(Tenant("quiet", brokers[0], receivers[1]))
                self.prove(kind(key, brokers), greedy, quiet)

    def prove(self, case: Case, greedy: Tenant, quiet: Tenant) -> None:
        hooked = quiet.create_queue("hooked")
        quiet.create_webhook(hooked)
        # The first use creates the histories of the queues.
        self.assert_tenant_is_served(quiet, hooked)
        case.prepare(greedy, quiet)
        capacity = case.metric("capacity")
        idle = case.metric("used")
        memory_cap = case.broker.metric(MEMORY) + case.memory_growth

        refusal = case.exhaust(greedy)
        if not case.waits:
            self.assertIn(case.remedy(), refusal)
            self.assertGreater(case.metric("refusals_total"), 0)
        wait_until(lambda: case.metric("used") > capacity / 2, "the greedy tenant has most of the limit")

        self.assert_tenant_is_served(quiet, hooked)
        case.use(quiet)
        self.assertEqual(get(case.broker, "/readyz").status_code, 200)
        self.assertIn(quiet.queue, case.broker.ctl("topics", "list", "--namespace", quiet.name))
        wait_until(lambda: capacity / 2 < case.metric("used") < capacity, "the greedy tenant still has most of the limit")
        self.assertLess(case.broker.metric(MEMORY), memory_cap)

        case.release(greedy)
        case.release(quiet)
        # Well below the deadlines for stalled clients, which would free the same amounts.
        wait_until(lambda: case.metric("used") <= idle, "all that the tenants held is free", timeout_s=20)

    def assert_tenant_is_served(self, tenant: Tenant, hooked: str) -> None:
        tenant.api.publish(tenant.queue, b"served")
        [message] = tenant.api.pull(tenant.queue)
        self.assertEqual(message["text"], "served")
        tenant.api.call("/settle", ack=[message["receipt"]])
        tenant.api.publish(hooked, b"hooked")
        self.assertEqual(tenant.receiver.bodies.get(timeout=TIMEOUT_S), b"hooked")

    def test_concurrent_reads_from_disk_wait_for_memory(self) -> None:
        environment = {"DANUBE_LIMITS__RESPONSE_BYTES": "32MiB", "DANUBE_STORAGE__CACHE_BYTES": str(MIB)}
        broker = self.enterContext(Broker(environment=environment))
        api = self.enterContext(Api(broker))
        payload = b"x" * (MIB // 2)
        for _ in range(6):
            api.publish("/default/jobs", payload)
        # With a small window, the broker reads faster than it can send.
        options = [("grpc.enable_http_proxy", 0), ("grpc.http2.bdp_probe", 0)]
        channel = self.enterContext(grpc.insecure_channel(broker.grpc, options))
        read = channel.unary_unary("/danube.queue.v1.Queues/Read")
        from_earliest = field(1, "/default/jobs") + field(2, field(1, 1))
        # Together the responses are three times the caller's share.
        calls = [read.future(from_earliest, timeout=TIMEOUT_S) for _ in range(48)]
        self.assertEqual([call.result().count(payload) for call in calls], [3] * 48)
        self.assertEqual(broker.metric('danube_limit_refusals_total{limit="response_bytes"}'), 0)

    def test_event_streams_on_another_broker_get_pages_beyond_their_share(self) -> None:
        brokers = self.enterContext(Broker.cluster(environment={"DANUBE_LIMITS__RESPONSE_BYTES": "8MiB"}))
        apis = [self.enterContext(Api(broker)) for broker in brokers]
        apis[0].publish("/default/jobs")
        # The streams of two brokers forward their reads. Each has pages of twice the caller's share.
        streams = [self.enterContext(api.get("/topics/default/jobs:events", stream=True)) for api in apis for _ in range(12)]
        apis[0].publish("/default/jobs", b"x" * MIB)

        def first_event(stream: requests.Response) -> str:
            data = next(event["data"] for event in events(stream) if event.get("event") != "position")
            return "the message" if "x" * MIB in data else data

        readers = ThreadPoolExecutor(len(streams))
        self.addCleanup(readers.shutdown, wait=False)
        self.assertEqual(set(readers.map(first_event, streams, timeout=TIMEOUT_S)), {"the message"})

    def test_event_streams_that_are_not_read_leave_room_for_pulls_and_peeks(self) -> None:
        broker = self.enterContext(Broker(environment={"DANUBE_LIMITS__RESPONSE_BYTES": "64MiB"}))
        api = self.enterContext(Api(broker))
        api.publish("/default/other", b"small")
        for _ in range(16):
            api.publish("/default/jobs", b"x" * MIB)
        for _ in range(30):
            self.enterContext(api.get("/topics/default/jobs:events?from=earliest", stream=True))

        def used() -> float:
            return broker.metric('danube_limit_used{limit="response_bytes"}')

        wait_until(lambda: used() > 18 * MIB, "the unread pages are counted")
        self.assertIn("small", broker.ctl("topics", "peek", "other"))
        self.assertEqual([message["text"] for message in api.pull("/default/other")], ["small"])
        wait_until(lambda: used() <= 24 * MIB, "the streams have at most half of the share")

    def test_a_refusal_is_logged_with_its_caller_and_says_if_a_retry_cannot_help(self) -> None:
        broker = self.enterContext(Broker(environment={"DANUBE_LIMITS__REQUEST_BYTES": "100KiB"}))
        api = self.enterContext(Api(broker))
        refused = api.post("/topics/default/jobs:publish", data=bytes(90_000))
        self.assertEqual(refused.status_code, 429)
        self.assertEqual((refused.json()["error"]["reason"], refused.headers.get("Retry-After")), ("limit_reached", None))
        self.assertIn("this request alone exceeds the share", refused.text)
        logged = r"refused a request at a shared limit: the client at 127\..*limits\.request_bytes"
        wait_until(lambda: re.search(logged, broker.output()))

    def test_a_flood_of_denials_does_not_hide_those_of_another_caller(self) -> None:
        broker = self.enterContext(Broker(secured=True))
        tokens = [broker.ctl("security", "tokens", "issue", "--subject", name, "--ttl", "1h") for name in ("loud", "quiet")]
        loud, quiet = (self.enterContext(Api(broker, token)) for token in tokens)
        for api in ([loud] * 25 + [quiet]) * 4:
            self.assertEqual(api.post("/topics/default/secret:publish").status_code, 403)

        def outcomes() -> list[str]:
            entries = broker.ctl_json("security", "audit", "tail", "-n", "500")
            return [entry["outcome"] for entry in entries if entry["who"].endswith(":quiet")]

        assert_becomes(outcomes, ["permission_denied"] * 4)
