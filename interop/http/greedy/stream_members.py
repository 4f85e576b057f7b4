"""More and more producers in one stream."""

from greedy import Case, Tenant
from greedy._clients import NativeStream, credit, join, open_producer


class StreamMembers(Case):
    limit = 200

    def exhaust(self, greedy: Tenant) -> str:
        stream = NativeStream(greedy)
        stream.send(*(open_producer(number, greedy.queue) for number in range(1, self.limit)))
        return stream.read_until(b"limits.").decode(errors="replace")

    def use(self, quiet: Tenant) -> None:
        quiet.api.publish(quiet.queue, b"streamed")
        stream = NativeStream(quiet)
        stream.send(join(1, quiet.queue), credit(1, 10))
        stream.read_until(b"streamed")
