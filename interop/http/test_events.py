"""Server-sent events. NPM_HOME names the directory whose `node_modules` has `eventsource`."""

import json
import os
import signal
import subprocess
from pathlib import Path

from brokers import TIMEOUT_S
from harness import BrokerCase, events


class Events(BrokerCase):
    def test_eventsource_resumes_without_gap_or_repeat(self) -> None:
        self.create_topic()
        command = ["node", Path(__file__).with_name("follow.cjs"), f"{self.broker.http_url}/v1{self.path}:events"]
        environment = {"PATH": os.environ["PATH"], "NODE_PATH": f"{os.environ['NPM_HOME']}/node_modules"}
        client = self.enterContext(subprocess.Popen(command, env=environment, stdout=subprocess.PIPE))
        self.addCleanup(client.kill)
        received = map(json.loads, client.stdout)
        self.assertEqual(next(received), {"next": 0})
        # The first outage comes before the first message.
        for offsets in (range(250), range(250, 260)):
            client.send_signal(signal.SIGSTOP)
            self.broker.restart()
            expected = [[str(offset), f"a\r\n\nid: {offset}é"] for offset in offsets]
            self.api.call(f"{self.path}:batch", messages=[{"text": text} for _, text in expected])
            client.send_signal(signal.SIGCONT)
            self.assertEqual([next(received) for _ in offsets], expected)
        self.api.publish(self.topic, b"live")
        self.assertEqual(next(received), ["260", "live"])

    def test_the_last_event_id_overrides_the_start(self) -> None:
        self.api.call(f"{self.path}:batch", messages=[{"text": "a"}] * 3)
        for start, last, first in [("earliest", None, "0"), ("2", None, "2"), ("2", "0", "1")]:
            with self.api.get(f"{self.path}:events?from={start}", headers={"Last-Event-ID": last}, stream=True) as response:
                self.assertEqual(next(events(response))["id"], first)
        for start, last in [("4", None), ("0", "3")]:
            response = self.api.get(f"{self.path}:events?from={start}", headers={"Last-Event-ID": last}, stream=True)
            self.assert_error(response, 409, "beyond the end")

    def test_a_stream_ends_with_its_topic(self) -> None:
        self.create_topic()
        with self.api.get(f"{self.path}:events?from=0", stream=True) as response:
            self.broker.ctl("topics", "delete", self.topic, "--yes")
            [last] = events(response)
        self.assertEqual((last["event"], json.loads(last["data"])["error"]["kind"]), ("error", "not_found"))

    def test_a_stream_ends_when_the_broker_stops(self) -> None:
        self.create_topic()
        self.addCleanup(self.broker.restart)
        with self.api.get(f"{self.path}:events?from=0", stream=True) as response:
            self.broker.process.terminate()
            [last] = events(response)
        self.assertEqual(json.loads(last["data"])["error"]["kind"], "retry")
        self.assertEqual(self.broker.process.wait(TIMEOUT_S), 0)
