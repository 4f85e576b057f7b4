"""MQTT.js, from NODE and NODE_PATH, and mosquitto_pub against a secured broker, and the mappings of docs/mqtt.md."""

import json
import os
import re
import subprocess
import tempfile
import unittest
from pathlib import Path

from brokers import TIMEOUT_S, Broker, host_port
from harness import V3, V5

TOO_LARGE = "1" * 2025


def run(*command: str | Path, lines: str = "") -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, input=lines, capture_output=True, text=True, timeout=TIMEOUT_S)


def mosquitto_pub(broker: Broker, *arguments: str, lines: str = "") -> subprocess.CompletedProcess[str]:
    host, port = host_port(broker.mqtt)
    return run("mosquitto_pub", "-h", host, "-p", str(port), *arguments, lines=lines)


class Clients(unittest.TestCase):
    """`counts` takes only integers, `failing` cannot store, and the token has no right to `foreign`."""

    @classmethod
    def setUpClass(cls) -> None:
        schema = {"schema_subject": "count", "validation_policy": "enforce"}
        mappings = [
            {"mqtt_pattern": "counts", "danube_topic": "/default/counts"} | schema,
            {"mqtt_pattern": "failing", "danube_topic": "/default/failing"},
            {"mqtt_pattern": "foreign/#", "danube_topic": "/other/foreign"},
        ]
        config = {"mqtt": {"max_payload_size": 1000, "topic_mappings": mappings}}
        cls.broker = cls.enterClassContext(Broker(mqtt=True, secured=True, config=config))
        cls.broker.register_schema("count", {"type": "integer"})
        cls.broker.ctl("topics", "delete", "/default/failing", "--yes")
        cls.broker.ctl("topics", "create", "/default/failing", "--dispatch-strategy", "non_reliable")
        cls.token = cls.broker.grant("devices", "Produce", "namespace", "/default")

    def expect_stored(self, client_id: str, counts: list[str], dead_letters: list[str]) -> None:
        for topic, expected in (("/default/counts", counts), ("/default/counts-dlq", dead_letters)):
            own = [each for each in self.broker.messages(topic) if each.attributes["mqtt.client_id"] == client_id]
            self.assertEqual([each.payload.decode() for each in own], expected)

    def test_mqtt_js(self) -> None:
        acked, closed, refused = ["ack", 0], ["closed", None], ["suback", [0x80, 0x80]]
        cases = [
            ({}, acked, acked),
            ({"payload": "2", "qos": 2}, acked, acked),
            ({"topic": "unmapped"}, acked, acked),
            ({"payload": "text", "qos": 2}, ["ack", 0x99], acked),
            ({"topic": "failing"}, ["closed", 0x97], closed),
            ({"payload": TOO_LARGE}, ["unsent", None], acked),
            ({"payload": TOO_LARGE, "qos": 2}, ["unsent", None], acked),
            ({"topic": "null\0"}, ["closed", 0x81], acked),
            ({"topic": "foreign"}, ["ack", 0x87], closed),
            ({"topic": "foreign"}, ["ack", 0x87], closed),
            ({"filters": ["a", "b/#"]}, refused, refused),
        ]
        steps = [{"topic": "counts", "payload": "1", "qos": 1} | step for step, _, _ in cases]
        for version, column in ((V5, 1), (V3, 2)):
            options = {"protocolVersion": version, "clientId": f"js{version}", "username": "any", "password": self.token}
            options |= {"ca": self.broker.ca.read_text(), "ALPNProtocols": ["mqtt"]}
            test = {"url": f"mqtts://{self.broker.mqtt}", "options": options, "steps": steps}
            done = run(os.environ["NODE"], Path(__file__).with_name("client.cjs"), json.dumps(test))
            self.assertEqual(done.returncode, 0, done.stderr)
            self.assertEqual(json.loads(done.stdout), [case[column] for case in cases])
            self.expect_stored(f"js{version}", ["1", "2"], [] if version == V5 else ["text", TOO_LARGE, TOO_LARGE])

    def test_mosquitto_pub(self) -> None:
        acked = ["PUBACK (Mid: 1, RC:0)"]
        cases = [
            ("counts", "-1", acked, acked),
            ("unmapped", "1", acked, acked),
            ("long/" * 100, "1" * 1000, acked, acked),
            ("counts", "text", [f"PUBACK (Mid: 1, RC:{0x99})"], acked),
            ("failing", "1", [f"DISCONNECT ({0x97})"], []),
            # In version 5 the client heeds the announced limit, and does not send it.
            ("counts", TOO_LARGE, [], acked),
            ("foreign/2", "1", [f"PUBACK (Mid: 1, RC:{0x87})"], []),
        ]
        counts = [str(count) for count in range(50)]
        for column, version in enumerate(("mqttv5", "mqttv311")):
            login = ["-V", version, "-i", version, "--cafile", str(self.broker.ca), "-u", "any", "-P", self.token]
            for qos in "012":
                done = mosquitto_pub(self.broker, *login, "-t", "counts", "-q", qos, "-l", lines="\n".join([*counts, ""]))
                self.assertEqual(done.returncode, 0, done.stderr)
            for topic, payload, *answers in cases:
                log = mosquitto_pub(self.broker, *login, "-d", "-q", "1", "-t", topic, "-m", payload).stdout
                self.assertEqual(re.findall(r"(?i)received (.*)", log), ["CONNACK (0)", *answers[column]])
            self.expect_stored(version, [*counts * 3, "-1"], ["text", TOO_LARGE] * column)

    def test_version_3_1_is_refused(self) -> None:
        done = mosquitto_pub(self.broker, "-V", "mqttv31", "--cafile", str(self.broker.ca), "-t", "counts", "-m", "1")
        self.assertIn("unacceptable protocol version", done.stderr)


class Guide(unittest.TestCase):
    def test_mappings(self) -> None:
        config = Path(self.enterContext(tempfile.TemporaryDirectory()), "config.yaml")
        config.write_text(re.findall(r"(?s)```yaml.*?\n(.*?)```", (Path(__file__).parents[2] / "docs/mqtt.md").read_text())[0])
        with Broker("--config-file", str(config), mqtt=True) as broker:
            self.assertEqual(mosquitto_pub(broker, "-q", "1", "-t", "rooms/kitchen/temperature", "-m", "21.5").returncode, 0)
            self.assertEqual([each.attributes["room"] for each in broker.messages("/default/readings")], ["kitchen"])
