"""A standard or FIFO queue with a dead-letter queue, through the SQS API."""

import json
from typing import Any

from ..side import Side
from ..story import HOURS_MS, Skip, Story, operation

HOURS_S = HOURS_MS // 1000
VISIBLE = "ApproximateNumberOfMessages"


def url(queue: str) -> str:
    return f"/000000000000/{queue}"


def arn(queue: str) -> str:
    return f"arn:aws:sqs:us-east-1:000000000000:{queue}"


class Sqs(Story):
    def begin(self) -> None:
        self.is_fifo = self.chance(0.5)
        suffix = ".fifo" if self.is_fifo else ""
        self.queue = f"{self.name}-orders{suffix}"
        self.dead = f"{self.name}-dead{suffix}"
        #: The receipt of each message in flight, by its body.
        self.held: dict[str, str] = {}
        self.move_sources = [self.dead]
        self.create(self.dead)
        self.create(self.queue)

    def call(self, action: str, **fields: Any) -> Any:
        return self.write(f"{action} {fields}", lambda side: side.client.sqs(action, side.localize(fields)))

    def query(self, action: str, **fields: Any) -> Any:
        return self.read(f"{action} {fields}", lambda side: side.client.sqs(action, fields))

    def create(self, queue: str) -> None:
        attributes = {"VisibilityTimeout": str(HOURS_S)}
        if self.is_fifo:
            attributes["FifoQueue"] = "true"
        if queue == self.queue:
            attributes["RedrivePolicy"] = json.dumps(
                {"deadLetterTargetArn": arn(self.dead), "maxReceiveCount": self.one_of(1, 2)}
            )
        self.call("CreateQueue", QueueName=queue, Attributes=attributes)

    def message(self) -> dict[str, Any]:
        message = {"MessageBody": self.word(), "MessageAttributes": {"size": {"DataType": "Number", "StringValue": "7"}}}
        if self.is_fifo:
            return {
                **message,
                "MessageGroupId": self.one_of("a", "b", "c"),
                "MessageDeduplicationId": self.one_of("same", self.word(), self.word()),
            }
        return {**message, "DelaySeconds": self.one_of(0, 0, 0, HOURS_S)}

    @operation(6, "single", "batch")
    def send(self, way: str) -> None:
        if way == "single":
            self.call("SendMessage", QueueUrl=url(self.queue), **self.message())
        else:
            self.call("SendMessageBatch", QueueUrl=url(self.queue), Entries=[{"Id": name, **self.message()} for name in "ab"])

    def receive_from(self, queue: str) -> list[Any]:
        # One at a time from a FIFO queue, where the size of a group's batch depends on what has been read ahead.
        count = 1 if queue.endswith(".fifo") else 10
        request = {
            "QueueUrl": url(queue),
            "MaxNumberOfMessages": count,
            "AttributeNames": ["All"],
            "MessageAttributeNames": ["All"],
        }

        def call(side: Side) -> Any:
            messages = []
            while more := side.client.sqs("ReceiveMessage", request).get("Messages"):
                messages += more
            for message in messages:
                side.name_receipt(message["ReceiptHandle"], f"receipt {self.requests} of {message['Body']}")
            # Allowed.ORDER
            return sorted(({"id": message["Body"], **message} for message in messages), key=lambda message: message["id"])

        return self.write(f"receive all from {queue}", call) or []

    @operation(6)
    def receive(self) -> None:
        self.held.update({message["Body"]: message["ReceiptHandle"] for message in self.receive_from(self.queue)})

    def in_flight(self) -> str:
        if not self.held:
            self.send("single")
            self.receive()
        return self.pick(self.held)

    def settle(self, way: str, action: str, **fields: Any) -> None:
        if way == "single":
            self.call(action, QueueUrl=url(self.queue), **fields)
        else:
            self.call(f"{action}Batch", QueueUrl=url(self.queue), Entries=[{"Id": "a", **fields}])

    @operation(3, "single", "batch")
    def delete(self, way: str) -> None:
        self.settle(way, "DeleteMessage", ReceiptHandle=self.held.pop(self.in_flight()))

    @operation(1, "single", "batch")
    def extend(self, way: str) -> None:
        self.settle(way, "ChangeMessageVisibility", ReceiptHandle=self.held[self.in_flight()], VisibilityTimeout=HOURS_S)

    @operation(7, "single", "batch")
    def make_visible(self, way: str) -> None:
        self.settle(way, "ChangeMessageVisibility", ReceiptHandle=self.held.pop(self.in_flight()), VisibilityTimeout=0)

        def is_idle(side: Side) -> bool:
            states = side.get(f"/tasks?topic=/default/{self.queue}")["states"]
            return not states.get("blocked") and not states.get("retrying")

        for side in self.sides:
            side.wait_until("the message is visible or a dead letter", lambda side=side: is_idle(side))

    @operation(2)
    def move_dead_letters(self) -> None:
        if self.query("GetQueueAttributes", QueueUrl=url(self.dead), AttributeNames=[VISIBLE])["Attributes"][VISIBLE] == "0":
            raise Skip
        self.call("StartMessageMoveTask", SourceArn=arn(self.dead))

        def has_ended(side: Side) -> bool:
            return side.client.sqs("ListMessageMoveTasks", {"SourceArn": arn(self.dead)})["Results"][0]["Status"] != "RUNNING"

        for side in self.sides:
            side.wait_until("the move has ended", lambda side=side: has_ended(side))

    @operation(0.3)
    def cancel_move(self) -> None:
        """A message in flight holds back its FIFO group, so the move runs and moves nothing."""
        dead = f"{self.name}-{self.word()}.fifo"
        source = f"{self.name}-{self.word()}.fifo"
        attributes = {"FifoQueue": "true", "ContentBasedDeduplication": "true", "VisibilityTimeout": str(HOURS_S)}
        self.call("CreateQueue", QueueName=dead, Attributes=attributes)
        self.await_catalog()
        redrive = json.dumps({"deadLetterTargetArn": arn(dead), "maxReceiveCount": 1})
        self.call("CreateQueue", QueueName=source, Attributes={**attributes, "RedrivePolicy": redrive})
        for body in ("in flight", "held back"):
            self.call("SendMessage", QueueUrl=url(dead), MessageBody=body, MessageGroupId="a")
        self.receive_from(dead)

        def call(side: Side) -> Any:
            move = side.client.sqs("StartMessageMoveTask", {"SourceArn": arn(dead), "DestinationArn": arn(source)})
            return side.client.sqs("CancelMessageMoveTask", move)

        def is_cancelled(side: Side) -> bool:
            return side.client.sqs("ListMessageMoveTasks", {"SourceArn": arn(dead)})["Results"][0]["Status"] == "CANCELLED"

        self.write(f"start a move from {dead}, and cancel it", call)
        self.wait_until("the move is cancelled", is_cancelled)
        self.move_sources.append(dead)

    @operation(0.5)
    def tag(self) -> None:
        self.call("TagQueue", QueueUrl=url(self.queue), Tags={self.one_of("team", "tier"): self.word()})

    @operation(0.3)
    def untag(self) -> None:
        self.call("UntagQueue", QueueUrl=url(self.queue), TagKeys=["team"])

    @operation(0.3)
    def set_attributes(self) -> None:
        attributes = self.one_of({"MessageRetentionPeriod": "86400"}, {"MaximumMessageSize": "2048"})
        self.call("SetQueueAttributes", QueueUrl=url(self.queue), Attributes=attributes)

    @operation(0.2)
    def purge(self) -> None:
        self.call("PurgeQueue", QueueUrl=url(self.one_of(self.queue, self.dead)))

    @operation(0.1)
    def recreate(self) -> None:
        self.call("DeleteQueue", QueueUrl=url(self.queue))
        self.create(self.queue)

    @operation(2)
    def observe(self) -> None:
        for queue in (self.queue, *self.move_sources):
            self.query("GetQueueAttributes", QueueUrl=url(queue), AttributeNames=["All"])
        self.query("ListQueueTags", QueueUrl=url(self.queue))
        for queue in self.move_sources:
            self.query("ListMessageMoveTasks", SourceArn=arn(queue), MaxResults=10)

    def end(self) -> None:
        self.observe()
        self.receive_from(self.queue)
        self.receive_from(self.dead)
