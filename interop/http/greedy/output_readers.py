"""Streams of a task's output."""

from greedy import Case, Tenant


class OutputReaders(Case):
    limit = 32

    def exhaust(self, greedy: Tenant) -> str:
        task = greedy.api.publish(greedy.queue)
        refusal = greedy.until_refused(lambda: greedy.api.get(f"/tasks{task}:output", stream=True))
        # Its own workers still wait.
        assert greedy.api.pull(greedy.create_queue("empty"), wait_ms=50) == []
        return refusal

    def use(self, quiet: Tenant) -> None:
        task = quiet.api.publish(quiet.create_queue("chat"))
        assert quiet.keep(quiet.api.get(f"/tasks{task}:output", stream=True)).status_code == 200
