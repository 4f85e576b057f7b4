"""The benchmark's Celery worker. Its arguments are the Redis URL and options of `celery worker`."""

import sys

from celery import Celery


def noop(number: int) -> int:
    return number


def create_app(url: str) -> Celery:
    # With the default of four priority steps, each BRPOP would name four keys for each queue.
    app = Celery("bench", broker=url, backend=url, broker_transport_options={"priority_steps": [0]})
    app.task(name="noop", shared=False)(noop)
    return app


if __name__ == "__main__":
    create_app(sys.argv[1]).worker_main(["worker", "--without-gossip", "--without-mingle", "--without-heartbeat", *sys.argv[2:]])
