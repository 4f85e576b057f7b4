"""Devices that publish over MQTT, and edges that forward their topics."""

import json
from collections.abc import Callable
from typing import Any

from brokers import Broker

from ..mqtt import Connection, connection_to
from ..side import Side
from ..story import Story, operation
from .topics import encoded

#: The packet id of QoS 1. Those of QoS 2 are lower.
QOS_1_ID = 9


def await_payload(story: Story, topic: str, payload: str) -> None:
    def is_stored(side: Side) -> bool:
        return any(each["message"]["payload"] == encoded(payload) for each in side.stored(topic))

    story.wait_until(f"{topic} has {payload}", is_stored)


class Mqtt(Story):
    """A device with a persistent session. It stays with one broker, while its topic moves."""

    @staticmethod
    def mqtt_mappings(name: str) -> list[dict[str, Any]]:
        return [{"mqtt_pattern": f"{name}/+", "danube_topic": f"/default/{name}-readings", "extract_attributes": {"room": "$1"}}]

    def begin(self) -> None:
        self.topic = f"/default/{self.name}-readings"
        self.level = self.one_of(4, 5)
        self.brokers = {side: side.client.broker for side in self.sides}
        self.session_hosts = self.processes()
        #: The payloads of QoS 2 that wait for their PUBREL, by packet id.
        self.unreleased: dict[int, str] = {}
        principal = {"principal_type": "service_account", "principal_name": self.name}
        self.tool(
            "create_binding",
            id=self.name,
            **principal,
            roles=["producer"],
            scope="topic",
            resource=self.topic,
            confirm_destructive=True,
        )
        self.token = self.issue_token(self.name, compact=True)
        self.await_catalog()
        self.publish("1")

    def processes(self) -> list[Any]:
        return [broker.process for broker in self.brokers.values()]

    def visit(self, description: str, act: Callable[[Connection], Any], is_clean: bool = False, will: str = "") -> None:
        """Connects, acts and leaves. With a will, it leaves without DISCONNECT."""
        # Allowed.CONNECTIONS: a session ends with its broker's process.
        if is_clean or self.session_hosts != self.processes():
            is_clean = True
            self.session_hosts = self.processes()
            self.unreleased.clear()

        def call(side: Side) -> Any:
            with connection_to(self.brokers[side], self.level) as connection:
                has_session = connection.connect(
                    "sensor", side.localize(self.token), is_clean, (f"{self.name}/status", will) if will else None
                )
                reply = act(connection)
                if not will:
                    connection.disconnect()
                return {"has_session": has_session, "reply": reply}

        self.write(f"MQTT level {self.level}{', clean' if is_clean else ''}: {description}", call)

    @operation(6, "0", "1", "2")
    def publish(self, qos: str) -> None:
        topic = f"{self.name}/{self.one_of('hall', 'attic')}"
        payload = self.word()
        retain = self.chance(0.3)
        packet_id = self.pick({1, 2, 3} - self.unreleased.keys()) if qos == "2" else QOS_1_ID
        self.visit(
            f"publish {payload} at QoS {qos} as {packet_id}",
            lambda device: device.publish(topic, payload, int(qos), packet_id, retain),
        )
        if qos == "2":
            self.unreleased[packet_id] = payload
        if qos == "0":
            await_payload(self, self.topic, payload)

    def unreleased_id(self) -> int:
        if not self.unreleased:
            self.publish("2")
        return self.pick(self.unreleased)

    @operation(3)
    def repeat(self) -> None:
        packet_id = self.unreleased_id()
        payload = self.unreleased[packet_id]
        self.visit(f"repeat {packet_id}", lambda device: device.publish(f"{self.name}/hall", payload, 2, packet_id))

    @operation()
    def release(self) -> None:
        packet_id = self.unreleased_id()
        del self.unreleased[packet_id]
        self.visit(f"release {packet_id}", lambda device: device.release(packet_id))

    @operation()
    def leave_will(self) -> None:
        will = self.word()
        self.visit(f"leave the will {will}", lambda _: None, will=will)
        await_payload(self, self.topic, will)

    @operation(0.3)
    def start_clean(self) -> None:
        self.visit("connect", lambda _: None, is_clean=True)

    @operation(0.3)
    def replace_token(self) -> None:
        self.tool("revoke_tokens", subject=self.name, confirm_destructive=True)
        self.await_catalog()
        self.visit("connect with the revoked token", lambda _: None)
        # That refusal is what the operation expects.
        self.was_refused = False
        self.token = self.issue_token(self.name, compact=self.chance(0.5))
        # The revocation ends the old session in the background.
        self.start_clean()

    @operation(2)
    def observe(self) -> None:
        self.read(f"read {self.topic}", lambda side: side.stored(self.topic), self.topic)


class Edges(Story):
    """Each side has an edge, whose messages it must store once and in order. Some are on their way during a disturbance."""

    def begin(self) -> None:
        self.topic = f"/{self.name}/readings"
        self.tool("create_namespace", namespace=self.name)
        self.tool("create_topic", name=self.topic, intent="audit_log")
        self.edges = {side: self.start_edge(side) for side in self.sides}
        self.publish()

    def start_edge(self, side: Side) -> Broker:
        cloud = side.client.broker
        # The edge has copies, because a disturbance can delete the broker's directory.
        token_file = cloud.home / f"{self.name}.token"
        token_file.write_text(side.client.token)
        ca_file = cloud.home / f"{self.name}.pem"
        ca_file.write_bytes(cloud.ca.read_bytes())
        settings = {"edge_name": self.name, "cluster_url": cloud.url, "token_file": str(token_file), "ca_file": str(ca_file)}
        edge = Broker("--mode", "edge", config={"edge": settings}, mqtt=True)
        side.deployment.edges.append(edge)
        edge.start().ctl("topics", "create", self.topic, "--intent", "audit_log")
        return edge

    @operation(8)
    def publish(self) -> None:
        values = [self.word() for _ in range(self.one_of(1, 3))]
        self.last = json.dumps(values[-1])
        self.write(f"publish {values} at the edge", lambda side: self.edges[side].produce(self.topic, values))

    @operation(0.5)
    def kill_edge(self) -> None:
        self.write("kill the edge, and start it", lambda side: self.edges[side].restart())

    @operation(2)
    def observe(self) -> None:
        await_payload(self, self.topic, self.last)
        self.read(f"read {self.topic}", lambda side: [each["message"]["payload"] for each in side.stored(self.topic)])
