"""Uploads that stall, over HTTP, as unary gRPC calls and on a native stream."""

import grpc
from brokers import TIMEOUT_S, wait_until

from greedy import MIB, Case, Tenant
from greedy._http2 import RawGrpc


class RequestBytes(Case):
    limit = 32 * MIB

    def exhaust(self, greedy: Tenant) -> str:
        client = greedy.keep(RawGrpc(self.broker, greedy.token))
        for method in ("danube.queue.v1.Queues/Publish", "danube.stream.v1.Stream/Session"):
            client.call(method, announced=7 * MIB)
        greedy.send("POST", f"/topics{greedy.queue}:publish", bytes(6 * MIB), {"Content-Length": 7 * MIB})
        wait_until(lambda: self.metric("used") >= 21 * MIB, "all three uploads are counted")
        try:
            greedy.channel().unary_unary("/danube.queue.v1.Queues/Publish")(bytes(4 * MIB), TIMEOUT_S, greedy.metadata)
            raise AssertionError("a further upload was accepted")
        except grpc.RpcError as error:
            assert (error.code(), "limits.request_bytes" in error.details()) == (grpc.StatusCode.RESOURCE_EXHAUSTED, True), error
        return greedy.until_refused(lambda: greedy.api.post(f"/topics{greedy.queue}:publish", data=bytes(4 * MIB)))

    def use(self, quiet: Tenant) -> None:
        quiet.api.publish(quiet.queue, bytes(3 * MIB))
