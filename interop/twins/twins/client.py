"""Persistent connections to one broker: HTTP, SQS, gRPC, and MCP for the administrative operations."""

import functools
import http.client
import itertools
import json
import queue
import re
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import closing, contextmanager
from dataclasses import dataclass
from typing import Any

import grpc
from brokers import DANUBE, TIMEOUT_S, Broker
from google.protobuf import descriptor_pool, json_format, message_factory
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase

PACKAGES = {
    "Queues": "danube.queue.v1",
    "Tasks": "danube.task.v1",
    "TaskAdmin": "danube.task.v1",
    "Stream": "danube.stream.v1",
    "Control": "danube.control.v1",
    "ProducerService": "danube",
    "ConsumerService": "danube",
    "SchemaRegistry": "danube_schema",
    "ClusterAdmin": "danube_admin",
    "TopicAdmin": "danube_admin",
}
#: An HTTP connection is not reused after this long, so that no request races with the broker's idle timeout.
IDLE_S = 4
#: Part of the error for a catalog change that may have taken effect.
UNKNOWN_OUTCOME = "the change may still happen"
Metadata = list[tuple[str, str]]


class Refused(Exception):
    """An error response. Twins must agree on `kind`."""

    def __init__(self, kind: str, message: str) -> None:
        super().__init__(f"{kind}: {message}")
        self.kind = kind


class Unavailable(Exception):
    """The broker asks for a retry. A write may have taken effect."""


@dataclass
class Method:
    path: str
    request: Any
    response: Any

    def encode(self, fields: dict[str, Any]) -> bytes:
        return json_format.ParseDict(fields, self.request()).SerializeToString()

    def decode(self, data: bytes) -> dict[str, Any]:
        message = self.response.FromString(data)
        return json_format.MessageToDict(message, preserving_proto_field_name=True, always_print_fields_with_no_presence=True)


METHODS: dict[str, Method] = {}


def open_channel(broker: Broker, *call_credentials: grpc.CallCredentials) -> grpc.Channel:
    credentials = grpc.ssl_channel_credentials(broker.ca.read_bytes())
    if call_credentials:
        credentials = grpc.composite_channel_credentials(credentials, *call_credentials)
    return grpc.secure_channel(broker.grpc, credentials, [("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1)])


def load_methods(channel: grpc.Channel) -> None:
    pool = descriptor_pool.DescriptorPool(ProtoReflectionDescriptorDatabase(channel))
    for service, package in PACKAGES.items():
        for method in pool.FindServiceByName(f"{package}.{service}").methods:
            types = map(message_factory.GetMessageClass, [method.input_type, method.output_type])
            METHODS[f"{service}/{method.name}"] = Method(f"/{package}.{service}/{method.name}", *types)


@contextmanager
def grpc_errors() -> Iterator[None]:
    try:
        yield
    except grpc.RpcError as error:
        if error.code() in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED):
            raise Unavailable(error.details()) from None
        raise Refused(error.code().name, error.details()) from None


class Stream:
    """Both directions of a streaming RPC."""

    def __init__(self, channel: grpc.Channel, method: Method, metadata: Metadata) -> None:
        self.method = method
        self.requests: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
        self.responses = channel.stream_stream(method.path, None, method.decode)(
            iter(self.requests.get, None), TIMEOUT_S, metadata
        )

    def send(self, **fields: Any) -> None:
        self.requests.put(self.method.encode(fields))

    def half_close(self) -> None:
        self.requests.put(None)

    def receive(self, *fields: str) -> Any:
        """Returns the next response that has one of these fields."""
        for response in self.responses:
            if any(map(response.get, fields)):
                return response
            if response.get("refusals") or response.get("left") or response.get("ended"):
                raise Refused("ended", str(response))
        raise Refused("ended", f"the stream has ended without {fields}")


class Mcp:
    """One `danube mcp` process, which many threads can call at once."""

    def __init__(self, broker: Broker, token: str) -> None:
        command = [DANUBE, "mcp", "--endpoint", broker.url, "--allow-destructive", "--max-answer-bytes", "0"]
        environment = {**broker.client_environment(), "DANUBE_ADMIN_CA": str(broker.ca), "DANUBE_ADMIN_TOKEN": token}
        self.process = subprocess.Popen(
            command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
        )
        self.ids = itertools.count()
        self.pending: dict[int, Future[Any]] = {}
        self.reader = threading.Thread(target=self.read_responses, daemon=True)
        self.reader.start()
        self.request("initialize", protocolVersion="2025-06-18", capabilities={}, clientInfo={"name": "twins", "version": "1"})
        self.send(method="notifications/initialized")

    def read_responses(self) -> None:
        for response in map(json.loads, self.process.stdout):
            self.pending.pop(response["id"]).set_result(response)

    def send(self, **message: Any) -> None:
        self.process.stdin.write(json.dumps({"jsonrpc": "2.0", **message}).encode() + b"\n")
        self.process.stdin.flush()

    def request(self, method: str, **params: Any) -> Any:
        request_id = next(self.ids)
        future = self.pending[request_id] = Future()
        self.send(id=request_id, method=method, params=params)
        response = future.result(4 * TIMEOUT_S)
        if "error" in response:
            raise Refused("protocol", response["error"]["message"])
        return response["result"]

    def close(self) -> None:
        with self.process:
            self.process.kill()
            self.reader.join()


class Client:
    """Adds the name of each call that succeeds to `succeeded`, spelled as in `coverage`."""

    def __init__(self, broker: Broker, token: str, succeeded: set[str]) -> None:
        self.broker = broker
        self.token = token
        self.metadata = [("authorization", f"Bearer {token}")]
        self.address = broker.http
        self.succeeded = succeeded
        self.idle: queue.LifoQueue[tuple[float, http.client.HTTPConnection]] = queue.LifoQueue()
        self.channel = open_channel(broker)
        if not METHODS:
            with open_channel(broker, grpc.access_token_call_credentials(token)) as channel:
                load_methods(channel)
        self.unary = functools.cache(self.channel.unary_unary)
        self.mcp: Mcp | None = None
        self.mcp_lock = threading.Lock()

    def with_token(self, token: str) -> "closing[Client]":
        """Returns a client with connections of its own, because a revocation closes those that have carried its token."""
        return closing(Client(self.broker, token, self.succeeded))

    def close(self) -> None:
        if self.mcp:
            self.mcp.close()
        self.channel.close()
        while not self.idle.empty():
            self.idle.get()[1].close()

    def exchange(self, method: str, path: str, body: Any, headers: dict[str, str]) -> tuple[int, Any]:
        try:
            idle_since, connection = self.idle.get_nowait()
            if time.monotonic() - idle_since > IDLE_S:
                connection.close()
        except queue.Empty:
            connection = http.client.HTTPConnection(self.address, timeout=TIMEOUT_S)
        try:
            connection.request(method, path, None if body is None else json.dumps(body).encode(), headers)
            response = connection.getresponse()
            data = response.read()
        except OSError as error:
            connection.close()
            raise Unavailable(repr(error)) from None
        self.idle.put((time.monotonic(), connection))
        if response.status == 503:
            raise Unavailable(data.decode())
        return response.status, json.loads(data or "{}")

    def http(self, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None) -> Any:
        status, response = self.exchange(method, f"/v1{path}", body, dict(self.metadata) | (headers or {}))
        if status == 409 and (cancelled := re.search(r"incomplete \(interrupted: (\d+)\)", response["error"]["message"])):
            # The cancellation has taken effect. See `is_incomplete` in `differences`.
            response = {"interrupted": int(cancelled[1]), "is_incomplete": True}
        elif status != 200:
            raise Refused(response["error"]["kind"], response["error"]["message"])
        if path == "/settle" and is_all_busy(body, response):
            raise Unavailable(str(response))
        self.note_success(route_name(method, path), response)
        return response

    def sqs(self, action: str, fields: dict[str, Any]) -> Any:
        headers = {"X-Amz-Target": f"AmazonSQS.{action}", "Content-Type": "application/x-amz-json-1.0"}
        headers["X-Amz-Security-Token"] = self.token
        status, response = self.exchange("POST", "/", fields, headers)
        if status != 200:
            raise Refused(response["__type"], response["message"])
        self.note_success(f"sqs {action}", response)
        return response

    def rpc(self, name: str, /, **fields: Any) -> Any:
        method = METHODS[name]
        with grpc_errors():
            response = method.decode(self.unary(method.path)(method.encode(fields), TIMEOUT_S, self.metadata))
        self.note_success(f"rpc {method.path}", response)
        return response

    @contextmanager
    def stream(self, name: str) -> Iterator[Stream]:
        stream = Stream(self.channel, METHODS[name], self.metadata)
        try:
            with grpc_errors():
                yield stream
            self.succeeded.add(f"rpc {stream.method.path}")
        finally:
            stream.half_close()
            stream.responses.cancel()

    def tool(self, name: str, /, **arguments: Any) -> Any:
        with self.mcp_lock:
            self.mcp = self.mcp or Mcp(self.broker, self.token)
        result = self.mcp.request("tools/call", name=name, arguments=arguments)
        # A tool that has partly failed returns its data too, and the sides are compared by that.
        if result.get("isError") and "\nnote: " not in result["content"][0]["text"]:
            message = result["content"][0]["text"]
            # The connection has timed out, so the request was not sent.
            if message.startswith("no broker answers at") and "TLS handshake timeout" in message:
                raise Unavailable(message)
            # The catalog's leader has changed. Over gRPC and HTTP, the status says so.
            if UNKNOWN_OUTCOME in message:
                raise Unavailable(message)
            raise Refused("failed", message)
        self.note_success(f"tool {name}", result["structuredContent"])
        return result["structuredContent"]

    def note_success(self, name: str, response: Any) -> None:
        if is_success(response):
            self.succeeded.add(name)


def is_success(response: Any) -> bool:
    """Returns false for a response that has a good status, but reports a refusal in its body."""
    if not isinstance(response, dict):
        return True
    if any(map(response.get, ["stale", "is_stale", "refused", "refusals", "error", "Failed"])):
        return False
    if response.get("success") is False or response.get("accepted") is False:
        return False
    lists = map(response.get, ["results", "entries", "outcomes"])
    return all(is_success(item) for items in lists if isinstance(items, list) for item in items)


def is_all_busy(request: dict[str, Any], response: Any) -> bool:
    """Returns whether the broker asks for the whole of a `/settle` again. It does so with `Busy`, and not with the status 503."""
    actions = [action for actions in request.values() if isinstance(actions, list) for action in actions]
    receipts = {action if isinstance(action, str) else action.get("receipt") for action in actions}
    busy = {refusal["receipt"] for refusal in response.get("refused", []) if refusal.get("type") == "Busy"}
    return bool(busy) and busy == receipts


def route_name(method: str, path: str) -> str:
    """Leaves the topic or task out of a path below `/v1`, as in `POST /topics:pull`."""
    resource, colon, verb = path.partition("?")[0].replace("@name:", "@").partition(":")
    return f"{method} /{resource.split('/')[1]}{colon}{verb}"
