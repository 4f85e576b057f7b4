"""The benchmark's Danube worker."""

from danube_tasks import Context, worker


@worker("/default/*")
def noop(ctx: Context[int]) -> int:
    return ctx.data
