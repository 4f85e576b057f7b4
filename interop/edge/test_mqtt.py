"""The listener in both versions of MQTT, with paho-mqtt and with raw packets."""

import json
import re
import subprocess
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor
from itertools import islice
from pathlib import Path
from typing import Any

import packets
from brokers import Broker, wait_until
from harness import V3, V5, Device, Edge
from packets import DISCONNECT, PING, PONG, PUBACK, PUBCOMP, PUBREC, PUBREL, Connection, ack
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

ACKED = ("ack", 0)
SCHEMA = {"type": "object", "required": ["celsius"]}
VALID = b'{"celsius":21}'
PAYLOAD_LEN_MAX = 3 << 20
PACKET_LEN_MAX = PAYLOAD_LEN_MAX + (64 << 10)
#: A payload that no topic can hold.
UNSTORABLE = bytes(4 << 20)
INGEST = "/default/ingest"


def mapping(name: str, namespace: str = "default", **more: Any) -> dict[str, Any]:
    return {"mqtt_pattern": f"{name}/#", "danube_topic": f"/{namespace}/{name}"} | more


def counted(broker: Broker, result: str) -> float:
    return broker.metric(f'danube_mqtt_messages_total{{result="{result}"}}')


def numbers(count: int) -> list[bytes]:
    return [b"%d" % number for number in range(count)]


def publish_bytes(version: int, topic: bytes, properties: bytes = b"") -> bytes:
    """Returns an empty PUBLISH of QoS 1, whose topic and properties need not be valid."""
    return b"\x32" + packets.sized(len(topic).to_bytes(2) + topic + b"\0\x01" + packets.properties(version, properties))


def expect_logged(broker: Broker, pattern: str) -> None:
    """Waits, because a thread of its own writes the log."""
    broker.wait_until(lambda: re.search(pattern, broker.output()))


def announced(broker: Broker) -> dict[str, int]:
    """Returns the properties of the CONNACK of version 5."""
    with Connection(broker) as connection:
        connack = connection.ask(packets.connect(V5, "announced"))
    return Properties(PacketTypes.CONNACK).unpack(connack[4:])[0].json()


class Listener:
    """The tests share a broker, where each has a mapping and a topic of its name."""

    version: int

    @classmethod
    def setUpClass(cls) -> None:
        extract = {"site": "$1", "sensor": "$2", "unit": "celsius"}
        mappings = [
            mapping("sensors", mqtt_pattern="site/+/sensor/+/#", extract_attributes=extract),
            mapping("site"),
            mapping("typed", schema_subject="reading", validation_policy="enforce"),
            *(mapping(name) for name in dir(cls) if name.startswith("test_")),
        ]
        cls.broker = cls.enterClassContext(Broker(mqtt=True, config={"mqtt": {"topic_mappings": mappings}}))

    def setUp(self) -> None:
        self.name = self._testMethodName
        self.topic = f"/default/{self.name}"

    def device(self, broker: Broker | None = None, client_id: str = "device", token: str | None = None) -> Device:
        return self.enterContext(Device(broker or self.broker, self.version, client_id, token))

    def raw(self, broker: Broker | None = None, client_id: str = "", resumed: bool = False, **options: Any) -> Connection:
        connection = self.enterContext(Connection(broker or self.broker, tls="token" in options))
        connack = connection.ask(packets.connect(self.version, client_id or self.name, **options))
        self.assertEqual(connack[2:4], bytes([resumed, 0]))
        return connection

    def connack(self, device: Device) -> int:
        self.addCleanup(device.close)
        return device.connect()[1]

    def packet(self, payload: bytes, qos: int = 1, packet_id: int = 1) -> bytes:
        return packets.publish(self.version, self.name, payload, qos, packet_id)

    def either(self, in_v5: Any, in_v3: Any) -> Any:
        return in_v5 if self.version == V5 else in_v3

    def closed(self, reason: int) -> tuple[str, int | None]:
        return "closed", self.either(reason, None)

    def farewell(self, reason: int) -> bytes:
        return self.either(bytes([0xE0, 2, reason, 0]), b"")

    def refused_or_kept(self, reason: int) -> bytes:
        return self.either(self.farewell(reason), ack(PUBACK, 1))

    def dropped(self) -> bytes:
        return self.either(bytes([PUBACK, 4, 0, 1, 0x83, 0]), ack(PUBACK, 1))

    def test_first_mapping_wins_and_gives_attributes(self) -> None:
        device, topic = self.device(), "site/köln/sensor/7/raw"
        self.assertEqual([device.publish(topic, b"\xff\0", retain=True), device.publish("site/bonn", b"")], [ACKED] * 2)
        [message], [other] = self.broker.messages("/default/sensors"), self.broker.messages("/default/site")
        common = {"mqtt.client_id": "device", "edge.node_id": "default"}
        own = {"mqtt.topic": topic, "mqtt.retain": "true", "site": "köln", "sensor": "7", "unit": "celsius"}
        self.assertEqual((message.payload, message.key, message.attributes), (b"\xff\0", topic, common | own))
        self.assertEqual((other.payload, other.attributes), (b"", common | {"mqtt.topic": "site/bonn"}))

    def test_each_connection_keeps_its_order(self) -> None:
        devices, sent = [self.device(client_id=str(number)) for number in range(6)], numbers(400)
        with ThreadPoolExecutor(6) as pool:
            acked = pool.map(lambda number: devices[number].publish_all(self.name, sent, number % 3), range(6))
        self.assertEqual(list(acked), [400] * 6)
        self.assertEqual([device.publish(self.name, b"last") for device in devices], [ACKED] * 6)
        stored = self.broker.messages(self.topic)
        for client in "012345":
            self.assertEqual([each.payload for each in stored if each.attributes["mqtt.client_id"] == client], [*sent, b"last"])

    def test_unmapped_messages_are_stored_and_counted(self) -> None:
        device, before = self.device(), counted(self.broker, "unmapped")
        self.assertEqual([device.publish("nowhere", b"1"), device.publish("$nowhere", b"2", 2)], [ACKED] * 2)
        stored = [(each.key, each.payload) for each in self.broker.messages("/default/unmapped")]
        self.assertEqual(stored[-2:], [("nowhere", b"1"), ("$nowhere", b"2")])
        self.assertEqual(counted(self.broker, "unmapped"), before + 2)
        expect_logged(self.broker, "no entry of mqtt.topic_mappings matches.*/default/unmapped")

    def test_unmapped_messages_are_dropped_on_request(self) -> None:
        config = {"mqtt": {"topic_mappings": [mapping("a")], "drop_unmapped": True}}
        broker = self.enterContext(Broker(mqtt=True, config=config))
        device = self.device(broker)
        self.assertEqual(device.publish("nowhere", b"x"), ("ack", self.either(0x10, 0)))
        self.assertEqual(device.publish("nowhere", b"x", 2), ACKED)
        self.assertEqual(counted(broker, "unmapped"), 2)
        self.assertNotIn("unmapped", json.dumps(broker.ctl_json("topics", "list")))

    def test_without_mappings_every_topic_is_stored(self) -> None:
        broker = self.enterContext(Broker(mqtt=True))
        self.assertEqual(self.device(broker).publish("$aws/things/pump/shadow/update", b"x"), ACKED)
        self.assertEqual([each.key for each in broker.messages(INGEST)], ["$aws/things/pump/shadow/update"])

    def expect_schema_refusal(self, broker: Broker, topic: str) -> None:
        device, before = self.device(broker), len(broker.messages(f"{topic}-dlq"))
        self.assertEqual(device.publish("typed", b"{}"), ("ack", self.either(0x99, 0)))
        self.assertEqual([device.publish("typed", b"[]", 0), device.publish("typed", VALID)], [ACKED] * 2)
        letters = broker.messages(f"{topic}-dlq")[before:]
        self.assertEqual([letter.payload for letter in letters], self.either([b"[]"], [b"{}", b"[]"]))
        self.assertEqual(letters[-1].attributes["x-original-topic"], topic)
        self.assertIn("object", letters[-1].attributes["x-failure-reason"])
        self.assertEqual([payload for payload in broker.payloads(topic) if payload != b"early"], [VALID])

    def test_schema_of_the_broker(self) -> None:
        self.assertEqual(self.device().publish("typed", b"early"), ACKED)
        self.broker.register_schema("reading", SCHEMA)
        self.expect_schema_refusal(self.broker, "/default/typed")

    def test_schema_of_the_cluster_at_an_edge(self) -> None:
        self.broker.ctl("namespaces", "create", "plant")
        self.broker.register_schema("remote", SCHEMA)
        typed = mapping("typed", "plant", schema_subject="remote", validation_policy="enforce")
        config = {"mqtt": {"topic_mappings": [typed]}, "edge": {"max_bytes": 1 << 20}}
        edge = self.enterContext(Edge(self.broker.url, config=config))
        device = self.device(edge)
        wait_until(lambda: device.publish("typed", b"early") != ACKED or counted(edge, "dead_lettered"))
        wait_until(lambda: edge.status()["backlog"] == 0)
        self.expect_schema_refusal(edge, "/plant/typed")

        connection = self.raw(edge)
        invalid, valid = (packets.publish(self.version, "typed", *each) for each in ((bytes(250_000), 0), (VALID, 1)))
        self.assertEqual([connection.ask(invalid, valid) for _ in range(6)], [ack(PUBACK, 1)] * 5 + [self.farewell(0x97)])
        self.assertEqual(edge.payloads("/plant/typed").count(VALID), 6, "nothing is stored behind a refused dead letter")
        letters = counted(edge, "dead_lettered")
        self.assertEqual(self.raw(edge).ask(invalid, valid), self.farewell(0x97), "the device keeps its repeat too")
        edge.ctl("topics", "purge", "/plant/typed-dlq", "--yes")
        self.assertEqual(self.raw(edge).ask(invalid, valid), ack(PUBACK, 1))
        self.assertEqual(counted(edge, "dead_lettered"), letters + 1)

    def test_full_edge_closes_without_an_ack(self) -> None:
        edge = self.enterContext(Edge(config={"edge": {"max_bytes": 1 << 20}}))
        device, acked = self.device(edge), 0
        while (answer := device.publish("a", bytes(100_000))) == ACKED and acked < 100:
            acked += 1
        self.assertEqual(answer, self.closed(0x97))
        self.assertGreater(acked, 5)
        self.assertEqual([each.attributes["edge.node_id"] for each in edge.messages("/plant/ingest")], ["plant"] * acked)

    def broker_with_sync_faults(self, **options: Any) -> tuple[Broker, Path, Path]:
        """Also returns the files whose existence makes the broker's syncs wait, and fail."""
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        library, hold, fail = folder / "faults.so", folder / "hold", folder / "fail"
        subprocess.run(["cc", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("sync_faults.c")], check=True)
        environment = {"LD_PRELOAD": str(library), "HOLD_SYNC": str(hold), "FAIL_SYNC": str(fail)}
        return self.enterContext(Broker(mqtt=True, environment=environment, **options)), hold, fail

    def test_acks_wait_for_the_sync(self) -> None:
        broker, hold, fail = self.broker_with_sync_faults(
            config={"mqtt": {"topic_mappings": [{"mqtt_pattern": "#", "danube_topic": INGEST}], "drop_unmapped": True}}
        )
        broker.ctl("topics", "configure", INGEST, "--wal-sync-mode", "async")
        connection = self.raw(broker)
        self.assertEqual(connection.ask(self.packet(b"first")), ack(PUBACK, 1))

        hold.touch()
        connection.send(self.packet(b"second", 1, 2), self.packet(b"third", 2, 3))
        wait_until(lambda: hold.stat().st_size)
        self.assertEqual(connection.ask(PING), PONG)
        connection.send(*(packets.publish(self.version, "$unmapped", b"", 1, number) for number in range(4, 600)))
        wait_until(lambda: counted(broker, "unmapped") >= 254)
        self.assertEqual(counted(broker, "unmapped"), 254, "reading stops at 256 unanswered publishes")
        hold.unlink()
        self.assertEqual([connection.next(), connection.next()], [ack(PUBACK, 2), ack(PUBREC, 3)])
        self.assertEqual([int.from_bytes(connection.next()[2:4]) for _ in range(4, 600)], list(range(4, 600)))

        fail.touch()
        self.assertEqual(self.device(broker).publish("a", b"unsynced"), self.closed(0x97))
        broker.kill()
        fail.unlink()
        self.assertEqual(broker.start().payloads(INGEST)[:3], [b"first", b"second", b"third"])

    def test_topic_is_made_again_or_refused(self) -> None:
        self.broker.ctl("topics", "delete", self.topic, "--yes")
        self.assertEqual(self.device().publish(self.name, b"x"), ACKED)
        self.assertRegex(self.broker.ctl("topics", "explain", self.topic), r"intent +event_stream.*\nwal_sync_mode +fsync_batch")
        self.broker.ctl("topics", "delete", self.topic, "--yes")
        self.broker.ctl("topics", "create", self.topic, "--intent", "event_stream", "--partitions", "2")
        self.assertEqual(self.device().publish_all(self.name, numbers(5)), 5)
        self.assertCountEqual([self.broker.payloads(f"{self.topic}-part-{index}") for index in (0, 1)], [[], numbers(5)])
        self.broker.ctl("topics", "delete", self.topic, "--yes")
        self.broker.ctl("topics", "create", self.topic, "--dispatch-strategy", "non_reliable")
        self.assertEqual(self.device().publish(self.name, b"x"), self.closed(0x97))

    def test_the_announced_size_limit_is_the_enforced_one(self) -> None:
        overhead = len(self.packet(bytes(PAYLOAD_LEN_MAX))) - PAYLOAD_LEN_MAX
        sent = [bytes(400_000), bytes(PACKET_LEN_MAX - overhead)]
        connection = self.raw()
        self.assertEqual([connection.ask(self.packet(payload)) for payload in sent], [ack(PUBACK, 1)] * 2)
        self.assertEqual(connection.ask(self.packet(sent[-1] + b"x")), self.refused_or_kept(0x95))
        self.assertEqual(self.raw().ask(b"\x82\xff\xff\xff\x7f"), self.farewell(0x95))
        self.assertEqual(self.broker.payloads(self.topic), sent)

    def test_a_small_size_limit_is_enforced_as_announced(self) -> None:
        broker = self.enterContext(Broker(mqtt=True, config={"mqtt": {"max_payload_size": 64}}))
        overhead = len(self.packet(bytes(1000))) - 1000
        largest = bytes(announced(broker)["MaximumPacketSize"] - overhead)
        connection = self.raw(broker)
        self.assertEqual(connection.ask(self.packet(largest)), ack(PUBACK, 1))
        self.assertEqual(connection.ask(packets.publish(self.version, "long/" * 400, bytes(64))), ack(PUBACK, 1))
        self.assertEqual(connection.ask(self.packet(largest + b"x")), self.refused_or_kept(0x95))
        self.assertEqual(self.raw(broker).ask(self.packet(bytes(400_000))), self.dropped())
        if self.version == V3:
            self.assertEqual(broker.payloads(f"{INGEST}-dlq"), [largest + b"x", bytes(400_000)])
        self.assertEqual(broker.payloads(INGEST), [largest, bytes(64)])

    def test_a_message_too_large_for_its_topic_is_refused_or_kept(self) -> None:
        self.broker.ctl("topics", "configure", self.topic, "--limit", "max_message_size=2000")
        self.assertEqual(self.raw().ask(self.packet(b"first")), ack(PUBACK, 1))
        large, small = self.packet(bytes(2000)), self.packet(b"behind it", 1, 2)
        if self.version == V5:
            self.assertEqual(self.raw().ask(large, small), self.farewell(0x95))
        again = self.raw(client_id="another id")
        self.assertEqual([again.ask(large, small), again.next()], [self.dropped(), ack(PUBACK, 2)])
        self.assertEqual(again.ask(self.packet(bytes(2001), 0), small), ack(PUBACK, 2))
        self.assertEqual(self.broker.payloads(self.topic), [b"first", b"behind it", b"behind it"])
        self.assertEqual(self.broker.payloads(f"{self.topic}-dlq"), [*self.either([], [bytes(2000)]), bytes(2001)])
        self.assertEqual(self.raw().ask(self.packet(UNSTORABLE)), self.farewell(0x95), "another limit closes once more")

    def test_a_message_with_an_invalid_topic_is_refused_or_kept(self) -> None:
        name = self.name.encode()
        topics = (name + b"/+49", b"", name + b"/\0", name + b"/\xff")
        invalid = [(publish_bytes(self.version, topic), 0x81) for topic in topics]
        if self.version == V5:
            cases = [
                (b"empty response topic", b"\x08\0\0", 0x81),
                (b"NUL in the content type", b"\x03\0\x01\0", 0x81),
                (b"user property in Latin-1", b"\x26\0\x01k\0\x01\xe4", 0x81),
                (b"two content types", b"\x03\0\x01a" * 2, 0x81),
                (b"unknown property", b"\x7f\0", 0x81),
                (b"topic alias", b"\x23\0\x01", 0x94),
            ]
            invalid += [(publish_bytes(V5, name + b"/" + what, given), reason) for what, given, reason in cases]
        valid, before = self.packet(b"behind it", 1, 2), counted(self.broker, "invalid")
        for packet, reason in invalid:
            if self.version == V5:
                self.assertEqual(self.raw().ask(packet, valid), self.farewell(reason))
            again = self.raw()
            self.assertEqual([again.ask(packet, valid), again.next()], [self.dropped(), ack(PUBACK, 2)])
        self.assertEqual(self.broker.payloads(self.topic), [b"behind it"] * len(invalid))
        self.assertEqual(counted(self.broker, "invalid"), before + self.either(2 * len(invalid), 0))
        if self.version == V3:
            kept = [each.attributes["mqtt.topic"] for each in self.broker.messages(f"{self.topic}-dlq")]
            self.assertEqual(kept, [topic.decode(errors="replace") for topic in topics if topic])
            self.assertEqual([each.attributes["mqtt.topic"] for each in self.broker.messages("/default/unmapped-dlq")], [""])

    def test_an_oversized_message_does_not_block_its_device(self) -> None:
        broker = self.enterContext(Broker(mqtt=True))
        for qos in (1, 2):
            device, sent = Device(broker, self.version, reconnects=True), [UNSTORABLE, *numbers(10)]
            # Queued before it connects: paho sends a message that is published during a reconnect ahead of earlier ones.
            for payload in sent:
                device.client.publish(f"qos{qos}", payload, qos)
            with device:
                events = (device.next() for _ in range(100))
                acks = islice((event for event in events if event[0] == "ack"), len(sent))
                self.assertEqual(len(list(acks)), len(sent))
        self.assertEqual(broker.payloads(INGEST), numbers(10) * 2)
        self.assertEqual(counted(broker, "invalid"), 4, "each was refused once, and then dropped")
        expect_logged(broker, "refused an MQTT message.*mqtt.max_payload_size.*device.*qos1")
        expect_logged(broker, "dropped an MQTT message.*mqtt.max_payload_size.*device.*qos1")

    def test_large_packets_beyond_the_memory_budget_wait(self) -> None:
        connections, packet = [self.raw(client_id=str(number)) for number in range(280)], self.packet(bytes(262_144))
        for connection in connections:
            connection.send(packet[:10])
        with ThreadPoolExecutor(len(connections)) as pool:
            self.assertEqual(set(pool.map(lambda each: each.ask(packet[10:]), connections)), {ack(PUBACK, 1)})

    def test_malformed_packet_ends_only_its_connection(self) -> None:
        bystander = self.device()
        malformed = [b"\0\0", b"\x30\x80\x80\x80\x80\x01", b"\x30\x02\0\x09", b"\x30\x04\0\x01\xff\0", self.packet(b"", 3)]
        for packet in malformed:
            connection = self.raw()
            connection.send(self.packet(b"before"), packet, self.packet(b"after"))
            self.assertEqual(connection.rest(), ack(PUBACK, 1) + self.farewell(0x81))
        self.assertEqual(Connection(self.broker, self.packet(b"unconnected")).rest(), b"")
        self.assertEqual(bystander.publish(self.name, b"last"), ACKED)
        self.assertEqual(self.broker.payloads(self.topic), [b"before"] * len(malformed) + [b"last"])

    def test_packets_may_be_split_or_joined(self) -> None:
        sent = [bytes(length) for length in (0, 127, 8100, 8192, 20_000, 1)]
        stream = b"".join([packets.connect(self.version, ""), *(self.packet(payload, 0) for payload in sent), DISCONNECT])
        for step in (3, len(stream)):
            connection = Connection(self.broker)
            for start in range(0, len(stream), step):
                connection.send(stream[start : start + step])
            connection.rest()
        stored = self.broker.messages(self.topic)
        self.assertEqual([each.payload for each in stored], sent * 2)
        self.assertEqual(len({each.attributes["mqtt.client_id"] for each in stored}), 2, "each is assigned an id")

    def test_subscriptions_are_refused(self) -> None:
        device = self.device()
        device.client.subscribe([("a/#", 0), ("b", 1)])
        self.assertEqual(device.next(), ("suback", [0x80, 0x80]))
        device.client.unsubscribe("b")
        self.assertEqual(device.publish(self.name, b"x"), ACKED)
        expect_logged(self.broker, "set mqtt.grant_subscriptions")
        self.expect_invalid_filters_to_fail_alone(self.broker, 0x80)

    def expect_invalid_filters_to_fail_alone(self, broker: Broker, code_of_valid: int) -> None:
        connection, start = self.raw(broker), b"\0\x01" + packets.properties(self.version)
        filters = [packets.text(each) for each in ("", "#/a", "valid")]
        suback = connection.ask(b"\x82" + packets.sized(start + b"".join(each + b"\x01" for each in filters)))
        self.assertEqual(suback, b"\x90" + packets.sized(start + bytes([0x80, 0x80, code_of_valid])))
        self.assertEqual(connection.ask(b"\xa2" + packets.sized(start + b"".join(filters)))[:1], b"\xb0")
        self.assertEqual(connection.ask(self.packet(b"x")), ack(PUBACK, 1))

    def test_granted_subscriptions_deliver_nothing(self) -> None:
        broker = self.enterContext(Broker(mqtt=True, config={"mqtt": {"grant_subscriptions": True}}))
        device = self.device(broker)
        device.client.on_message = lambda _c, _u, message: device.events.put(("message", message.topic))
        device.client.subscribe([("#", 0), ("b", 2)])
        self.assertEqual(device.next(), ("suback", [0, 2]))
        self.assertEqual([device.publish("b", b"x") for _ in range(2)], [ACKED] * 2)
        self.assertNotIn("WildcardSubscriptionAvailable", announced(broker))
        self.expect_invalid_filters_to_fail_alone(broker, 1)

    def test_qos_2_repeat_is_stored_once_per_session(self) -> None:
        for resumed in (False, True):
            with self.raw(expiry=600, resumed=resumed) as connection:
                self.assertEqual([connection.ask(self.packet(b"one", 2)) for _ in range(2)], [ack(PUBREC, 1)] * 2)
        connection = self.raw(expiry=600, resumed=True)
        self.assertEqual(connection.ask(ack(PUBREL, 1)), ack(PUBCOMP, 1))
        self.assertEqual(connection.ask(self.packet(b"two", 2)), ack(PUBREC, 1))
        self.assertEqual(self.raw().ask(self.packet(b"clean", 2)), ack(PUBREC, 1))
        self.assertEqual(self.broker.payloads(self.topic), [b"one", b"two", b"clean"])

    def test_second_connection_replaces_the_first(self) -> None:
        first = Device(self.broker, self.version)
        first.client.will_set(self.name, b"gone")
        with first:
            self.assertEqual(self.device().publish(self.name, b"back"), ACKED)
            self.assertEqual(first.next(), self.closed(0x8E))
        stored = [(each.payload, each.attributes.get("mqtt.will")) for each in self.broker.messages(self.topic)]
        self.assertEqual(stored, [(b"gone", "true"), (b"back", None)])

    def test_will_follows_silence_or_a_cut_but_not_a_disconnect(self) -> None:
        self.assertEqual(self.raw(will=f"{self.name}/polite").ask(DISCONNECT), b"")
        with self.raw(will=f"{self.name}/cut"):
            pass
        self.assertEqual(self.raw(will=f"{self.name}/silent", keep_alive=1).rest(), self.farewell(0x8D))
        self.raw()
        self.assertEqual([each.key for each in self.broker.messages(self.topic)], [f"{self.name}/cut", f"{self.name}/silent"])

    def test_connections_and_sessions_are_limited(self) -> None:
        broker = self.enterContext(Broker(mqtt=True, config={"mqtt": {"max_connections": 2}}))
        for client in "abc":
            self.raw(broker, client, expiry=600).ask(DISCONNECT)
        self.raw(broker, "a", expiry=600, resumed=False)
        self.raw(broker, "b", expiry=600, resumed=True)
        self.assertEqual(self.connack(Device(broker, self.version, "c")), self.either(0x97, 0x88))
        self.assertEqual(self.device(broker, "a").publish("a", b"replaces"), ACKED)
        self.assertEqual(broker.metric("danube_mqtt_connections"), 2)

    def test_stop_acknowledges_all_that_it_stores(self) -> None:
        broker = self.enterContext(Broker(mqtt=True))
        connection, sent = self.raw(broker), numbers(3000)
        first = connection.ask(*(self.packet(payload, 1, int(payload) + 1) for payload in sent))
        broker.process.terminate()
        answers = first + connection.rest()
        self.assertEqual(broker.process.wait(), 0)
        broker.restart()
        stored = broker.payloads(INGEST)
        self.assertEqual(stored, sent[: len(stored)])
        self.assertEqual(answers, b"".join(ack(PUBACK, int(payload) + 1) for payload in stored) + self.farewell(0x8B))

    def test_secured_broker(self) -> None:
        mappings = [mapping("mine", schema_subject="reading", validation_policy="enforce"), mapping("other")]
        broker = self.enterContext(Broker(mqtt=True, secured=True, config={"mqtt": {"topic_mappings": mappings}}))
        broker.register_schema("reading", SCHEMA)
        mine, other = (broker.grant(name, "Produce", "topic", f"/default/{name}") for name in ("mine", "other"))
        self.assertEqual(Connection(broker, packets.connect(self.version, "plaintext")).rest()[3], self.either(0x87, 5))
        for token in (None, "wrong", "line\nbreak"):
            self.assertEqual(self.connack(Device(broker, self.version, token=token)), 0x86)
        with_will = Device(broker, self.version, token=mine)
        with_will.client.will_set("other", b"gone")
        self.assertEqual(self.connack(with_will), 0x87)

        device, namesake = self.device(broker, token=mine), self.device(broker, token=other)
        self.assertEqual([device.publish("mine", b"{}", 0), device.publish("mine", VALID)], [ACKED] * 2)
        self.assertEqual(device.publish("other", b"x"), self.either(("ack", 0x87), ("closed", None)))
        again = self.device(broker, token=mine)
        self.assertEqual(again.publish("other", b"x"), self.either(("ack", 0x87), ("closed", None)), "the repeat is not dropped")
        self.assertEqual(counted(broker, "denied"), 2)
        unbound = broker.ctl("security", "tokens", "issue", "--subject", "unbound")
        for _ in range(2):
            answer = self.device(broker, token=unbound).publish("mine", VALID)
            self.assertEqual(answer, self.either(("ack", 0x87), ("closed", None)), "it keeps its messages")
        self.assertEqual(namesake.publish("other", bytes(50_000)), ACKED)
        stored = [broker.payloads(f"/default/{name}") for name in ("mine", "mine-dlq", "other")]
        self.assertEqual(stored, [[VALID], [b"{}"], [bytes(50_000)]])
        broker.ctl("security", "tokens", "revoke", "--subject", "other", "--yes")
        self.assertEqual(namesake.next(), self.closed(0x87))
        wait_until(lambda: '"MQTT"' in json.dumps(broker.ctl_json("security", "audit", "tail")))


class Version3(Listener, unittest.TestCase):
    version = V3

    @classmethod
    def setUpClass(cls) -> None:
        super().setUpClass()
        # Opened now, so that the timeout passes during the other tests.
        cls.connected = cls.enterClassContext(Connection(cls.broker, packets.connect(V3, "")))
        cls.unfinished = [cls.enterClassContext(Connection(cls.broker, first)) for first in (b"", b"\x10\x7f" + bytes(50))]

    def test_a_stalled_topic_takes_only_its_share_of_the_memory(self) -> None:
        config = {"mqtt": {"topic_mappings": [mapping("a"), mapping("b")], "drop_unmapped": True}}
        broker, hold, _ = self.broker_with_sync_faults(config=config)
        flood, other, payload = self.raw(broker, "flood"), self.raw(broker, "other"), bytes(262_144)
        # Each unmapped message shows that the one before it has been queued.
        pair = packets.publish(V3, "a", payload) + packets.publish(V3, "unmapped", b"", 0)
        pool = self.enterContext(ThreadPoolExecutor(1))
        hold.touch()
        sending = pool.submit(flood.send, pair * 130)
        wait_until(lambda: counted(broker, "unmapped") >= 65)
        self.assertEqual(other.ask(packets.publish(V3, "b", payload), PING), PONG)
        self.assertEqual(counted(broker, "unmapped"), 65, "three quarters of 22 MiB")
        hold.unlink()
        sending.result()
        self.assertEqual({other.next(), *(flood.next() for _ in range(130))}, {ack(PUBACK, 1)})

    def test_dead_letters_of_an_edge_count_against_the_quota(self) -> None:
        cluster = self.enterContext(Broker())
        cluster.ctl("namespaces", "create", "plant")
        cluster.register_schema("remote", SCHEMA)
        typed = mapping("typed", "plant", schema_subject="remote", validation_policy="enforce")
        config = {"mqtt": {"topic_mappings": [typed]}, "auth": {"max_publish_rate": 1}}
        edge = self.enterContext(Edge(cluster.url, secured=True, config=config))
        wait_until((edge.data / "edge/schemas").exists)
        device = self.device(edge, token=edge.grant("device", "Produce", "topic", "/plant/typed"))
        acked = next((count for count in range(100) if device.publish("typed", b"{}") != ACKED), 100)
        self.assertIn(acked, range(1, 100))
        self.assertEqual(edge.payloads("/plant/typed-dlq"), [b"{}"] * acked)
        self.assertIn("auth.max_publish_rate", json.dumps(edge.status()))

    def test_a_compact_token_fits_a_small_buffer_and_is_revoked_with_its_session(self) -> None:
        edge = self.enterContext(Edge(secured=True))
        edge.grant("sensor-0042", "Produce", "topic", "/plant/ingest")
        issue = ["security", "tokens", "issue", "--subject", "sensor-0042", "--ttl", "3650d", "--compact"]
        client_id, options = "ESP8266Client-0123456789ab", {"expiry": 600, "token": edge.ctl(*issue)}
        will = "plant/hall-2/sensor-0042/connection/status"
        self.assertLessEqual(len(packets.connect(V3, client_id, will=will, **options)), 256)
        connection = self.raw(edge, client_id, will=will, **options)
        self.assertEqual([connection.ask(self.packet(b"x")), connection.ask(DISCONNECT)], [ack(PUBACK, 1), b""])
        self.assertEqual(edge.payloads("/plant/ingest"), [b"x"])

        connection = self.raw(edge, "other", **options)
        edge.ctl("security", "tokens", "revoke", "--subject", "sensor-0042", "--yes")
        self.assertEqual(connection.rest(), b"")
        self.assertEqual(self.connack(Device(edge, V3, token=options["token"])), 0x86)
        self.raw(edge, client_id, resumed=False, expiry=600, token=edge.ctl(*issue))

    def test_a_tenant_cannot_push_out_the_sessions_of_another(self) -> None:
        broker = self.enterContext(Broker(mqtt=True, secured=True, config={"mqtt": {"max_connections": 3}}))
        quiet, greedy = (broker.ctl("security", "tokens", "issue", "--subject", name) for name in ("quiet", "greedy"))
        self.raw(broker, "0", expiry=600, token=quiet).ask(DISCONNECT)
        for client in "01234":
            self.raw(broker, client, expiry=600, token=greedy).ask(DISCONNECT)
        self.raw(broker, "0", expiry=600, token=quiet, resumed=True)
        self.raw(broker, "0", expiry=600, token=greedy, resumed=False)

    def test_without_connect_a_connection_is_closed(self) -> None:
        self.assertEqual([connection.rest() for connection in self.unfinished], [b"", b""])
        self.assertEqual([self.connected.next(), self.connected.ask(PING)], [b"\x20\x02\0\0", PONG])


class Version5(Listener, unittest.TestCase):
    version = V5

    def test_connack_announces_no_subscription_features(self) -> None:
        absent = {f"{name}Available": 0 for name in ("WildcardSubscription", "SubscriptionIdentifier", "SharedSubscription")}
        self.assertEqual(announced(self.broker), {"ReceiveMaximum": 256, "MaximumPacketSize": PACKET_LEN_MAX} | absent)

    def test_a_forbidden_value_in_connect_is_refused_and_logged(self) -> None:
        body = packets.text("MQTT") + b"\x05\x02\0\0" + packets.sized(b"\x27" + bytes(4)) + packets.text("")
        self.assertEqual(Connection(self.broker, b"\x10" + packets.sized(body)).rest(), b"\x20\x03\0\x82\0")
        expect_logged(self.broker, "refused an MQTT connection.*Maximum Packet Size of 0")

    def test_properties_become_attributes(self) -> None:
        given = Properties(PacketTypes.PUBLISH)
        given.ContentType, given.ResponseTopic, given.CorrelationData = "text/plain", "replies/1", b"\xff\xfe"
        given.UserProperty = [("k", "first"), ("k", "last")]
        self.assertEqual(self.device().publish(self.name, b"x", properties=given), ACKED)
        [message] = self.broker.messages(self.topic)
        names = ["content_type", "response_topic", "correlation_data", "user.k"]
        self.assertEqual([message.attributes[f"mqtt.{name}"] for name in names], ["text/plain", "replies/1", "//4=", "last"])

    def test_delayed_will_is_cancelled_by_a_return_and_due_at_expiry(self) -> None:
        with self.raw(expiry=600, will=f"{self.name}/cancelled", will_delay=600):
            pass
        with self.raw(expiry=1, will=f"{self.name}/due", will_delay=600, resumed=True):
            pass
        wait_until(lambda: self.broker.messages(self.topic))
        self.raw(expiry=1, resumed=False)
        self.assertEqual([each.key for each in self.broker.messages(self.topic)], [f"{self.name}/due"])
