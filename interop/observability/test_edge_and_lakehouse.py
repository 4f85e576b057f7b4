"""The alerts and panels for MQTT, the edge and the exporter, on a Prometheus that scrapes an edge and an exporter.

The exporter is named by DANUBE_LAKEHOUSE_BIN. Cluster, catalog and store are a port that refuses connections.
"""

import contextlib
import json
import os
import pathlib
import re
import socket
import subprocess
import tempfile
import unittest

import test_prometheus as base

RULES = base.DEPLOY / "prometheus" / "lakehouse-alerts.yml"
MQTT_CONNECT = b"\x10\x0d\x00\x04MQTT\x04\x02\x00\x00\x00\x01d"
MQTT_PUBLISH = b"\x32\x06\x00\x01t\x00\x01x"


def queries(dashboard: str) -> list[str]:
    found = base._expressions(json.loads((base.DEPLOY / "grafana" / dashboard).read_text()))
    return [re.sub(r"\$\w+", ".*", query.replace("$__rate_interval", base.RATE_INTERVAL)) for _, query in found]


def free_addresses(count: int) -> list[str]:
    """The probes are open together, so that their ports differ."""
    with contextlib.ExitStack() as held:
        probes = [held.enter_context(socket.create_server((base._own_loopback_address(), 0))) for _ in range(count)]
        return ["{}:{}".format(*probe.getsockname()) for probe in probes]


class EdgeAndLakehouse(unittest.TestCase):
    start, ask, wait_for = base.Scrape.start, base.Scrape.ask, base.Scrape.wait_for
    end = staticmethod(base.Scrape.end)

    def write(self, name: str, content: object) -> pathlib.Path:
        path = self.home / name
        path.write_text(json.dumps(content))
        return path

    def test_each_alert_of_the_exporter_fires_when_it_should(self) -> None:
        tests = RULES.with_suffix(".test.yml")
        self.assertIn("SUCCESS", base._promtool("test", "rules", str(tests)))
        tested = set(re.findall(r"alertname: (\w+)", tests.read_text()))
        self.assertEqual(set(re.findall(r"alert: (\w+)", RULES.read_text())), tested)

    def test_an_outage_shows_in_alerts_and_every_metric_has_a_panel(self) -> None:
        self.home = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.environment = {"AWS_EC2_METADATA_DISABLED": "true"}
        closed = self.enterContext(socket.socket())
        closed.bind(("127.0.0.1", 0))
        away = f"http://127.0.0.1:{closed.getsockname()[1]}"
        broker, http, mqtt, exporter, prometheus = free_addresses(5)
        edge = self.start(
            base._named("DANUBE_BIN"),
            "start",
            "--data-dir",
            self.home / "data",
            "--broker-addr",
            broker,
            "--http-addr",
            http,
            "--mode",
            "edge",
            "--edge-name",
            "plant",
            "--cloud-endpoint",
            away,
            "--mqtt-addr",
            mqtt,
            stdout=subprocess.PIPE,
        )
        self.assertIn("danube ready", self.enterContext(edge.stdout).readline())
        device = self.enterContext(socket.create_connection(tuple(mqtt.split(":"))))
        device.sendall(MQTT_CONNECT + MQTT_PUBLISH)
        properties = {"uri": away, "s3.endpoint": away, "s3.access-key-id": "key", "s3.secret-access-key": "secret"}
        self.start(
            base._named("DANUBE_LAKEHOUSE_BIN"),
            "--config",
            self.write(
                "lakehouse.yml",
                {
                    "broker": {"address": broker},
                    "catalog": {"type": "rest", "properties": properties},
                    "topics": [{"namespace": "plant", "topic": "ingest", "table_name": "ingest"}],
                    "metrics_addr": exporter,
                },
            ),
        )
        jobs = {"danube": http, "danube-lakehouse": exporter}
        config = self.write(
            "prometheus.yml",
            {
                "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
                "rule_files": [str(RULES), str(RULES.with_name("alerts.yml"))],
                "scrape_configs": [{"job_name": job, "static_configs": [{"targets": [target]}]} for job, target in jobs.items()],
            },
        )
        self.start(
            os.path.join(base._named("PROMETHEUS_BIN"), "prometheus"),
            "--config.file",
            config,
            "--storage.tsdb.path",
            self.home / "tsdb",
            "--web.listen-address",
            prometheus,
        )
        self.prometheus = f"http://{prometheus}"

        for query in [
            'danube_mqtt_messages_total{result="stored"} == 1',
            "danube_edge_backlog_messages == 1",
            'ALERTS{alertname="DanubeEdgeFailing"}',
            'ALERTS{alertname="DanubeLakehouseFailing",table="plant.ingest"}',
            *queries("lakehouse.json"),
        ]:
            self.wait_for("data", query)
        names = "danube_(?:edge|mqtt|lakehouse)_[a-z_]+"
        exported = {series["metric"]["__name__"] for series in self.ask(f'{{__name__=~"{names}"}}')}
        self.assertEqual(set(re.findall(names, " ".join(queries("danube.json") + queries("lakehouse.json")))), exported)
        self.assertLessEqual(set(re.findall(names, RULES.read_text())), exported)
