"""Native streams on many connections, whose clients go on sending while the broker has paused reading them."""

from brokers import TIMEOUT_S, wait_until

from greedy import MIB, Case, Tenant
from greedy._clients import NativeStream, batch, open_producer
from greedy._http2 import DATA, DATA_LEN, RawGrpc

SESSION = "danube.stream.v1.Stream/Session"


class UnreadBytes(Case):
    limit = 16 * MIB
    config = {"limits": {"request_bytes": 16 * MIB}}
    # Less than the 96 MiB that the streams send.
    memory_growth = 64 * MIB

    def exhaust(self, greedy: Tenant) -> str:
        # This frame takes the tenant's memory for requests, so that the other streams wait.
        greedy.keep(RawGrpc(self.broker, greedy.token)).call(SESSION, announced=11 * MIB)
        wait_until(lambda: self.broker.metric('danube_limit_used{limit="request_bytes"}') > 11 * MIB, "the frame is counted")
        for _ in range(48):
            client = greedy.keep(RawGrpc(self.broker, greedy.token))
            assert client.configured.wait(TIMEOUT_S)
            client.call(SESSION, announced=4 * MIB)
            for _ in range(2 * MIB // DATA_LEN):
                client.send_frame(DATA, 0, client.stream, bytes(DATA_LEN))
        assert client.ended.wait(TIMEOUT_S), "the last stream is ended"
        wait_until(lambda: self.remedy() in self.broker.output(), "the refusal is logged")
        return self.broker.output()

    def use(self, quiet: Tenant) -> None:
        stream = NativeStream(quiet)
        stream.send(open_producer(1, quiet.queue))
        next(stream.replies)
        stream.send(batch(1, 1, bytes(MIB)))
        next(stream.replies)
