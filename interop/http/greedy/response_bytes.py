"""Event streams and gRPC replies that their client does not read."""

import requests
from brokers import wait_until
from harness import events

from greedy import MIB, Case, Tenant
from greedy._http2 import RawGrpc, field

PAYLOAD = b"x" * (MIB // 2)


def read_from_earliest(client: RawGrpc, topic: str, count: int) -> None:
    earliest = "\x08\x01"
    client.call("danube.queue.v1.Queues/Read", field(1, topic) + field(2, earliest) + bytes([3 << 3, count]))


class ResponseBytes(Case):
    limit = 32 * MIB

    def prepare(self, greedy: Tenant, quiet: Tenant) -> None:
        for _ in range(24):
            greedy.api.publish(greedy.queue, PAYLOAD)
        self.large = quiet.create_queue("large")
        quiet.api.publish(self.large, PAYLOAD)

    def exhaust(self, greedy: Tenant) -> str:
        client = greedy.keep(RawGrpc(self.broker, greedy.token, window=1))
        for _ in range(3):
            read_from_earliest(client, greedy.queue, 4)
        wait_until(lambda: self.metric("used") > 4 * MIB, "the unread replies are counted")
        # Without a budget these would hold 200 MiB.
        for _ in range(100):
            greedy.send("GET", f"/topics{greedy.queue}:events?from=earliest", receive_buffer=4096)
        # They get 12 MiB, less the room for a page that no longer fits.
        wait_until(lambda: self.metric("used") > (4 + 8) * MIB, "the streams have filled their half of the share")

        def pull() -> requests.Response:
            # Takes the rest of the share.
            read_from_earliest(client, greedy.queue, 1)
            return greedy.api.post(f"/topics{greedy.queue}:pull", json={"subscription": "s"})

        return greedy.until_refused(pull)

    def use(self, quiet: Tenant) -> None:
        with quiet.api.get(f"/topics{self.large}:events?from=earliest", stream=True) as response:
            assert PAYLOAD.decode() in next(events(response))["data"]
        [message] = quiet.api.pull(self.large)
        assert message["text"] == PAYLOAD.decode()
