"""A Celery application for test_celery.py. Run as a script, it submits its tasks."""

import os
from pathlib import Path
from urllib.parse import urlsplit

from celery import Celery
from celery.exceptions import Reject

endpoint, results = urlsplit(os.environ["SQS_ENDPOINT"]), Path(os.environ["SQS_RESULTS"])
queue = os.environ["SQS_QUEUE"]
app = Celery(broker=f"sqs://{os.environ['SQS_TOKEN']}:dummy@{endpoint.netloc}")
app.conf.update(
    broker_transport_options={"region": "eu-west-1", "is_secure": endpoint.scheme == "https", "wait_time_seconds": 1},
    task_default_queue=queue,
    task_acks_late=True,
)


@app.task(name="record")
def record(name: str) -> None:
    with results.open("a") as file:
        print(name, file=file)


@app.task(name="reject_once")
def reject_once() -> None:
    if "rejected" not in results.read_text():
        record("rejected")
        raise Reject(requeue=True)
    record("redelivered")


if __name__ == "__main__":
    for name in "abc":
        record.delay(name)
    record.apply_async(["later"], countdown=1)
    reject_once.delay()
