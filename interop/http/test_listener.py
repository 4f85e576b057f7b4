"""Origins, host names, configuration and connection limits."""

import requests
from broker import TIMEOUT_S, Broker
from harness import Api, BrokerCase, wait_until

ORIGIN = "https://app.example"
SQS = {"X-Amz-Target": "AmazonSQS.ListQueues", "Content-Type": "application/x-amz-json-1.0"}


def send(method: str, url: str, headers: dict[str, str] | None = None) -> requests.Response:
    with requests.Session() as session:
        session.trust_env = False
        return session.request(method, url, headers=headers, data="{}" if method == "POST" else None, timeout=TIMEOUT_S)


class Listener(BrokerCase):
    settings = {"http__allowed_origins": f"{ORIGIN}/"}

    def test_an_allowed_origin_may_call_only_the_apis(self) -> None:
        for path, headers in [(f"/v1{self.path}:publish", {"Danube-Attr-A": "b"}), ("/", SQS)]:
            names = ",".join(headers).lower()
            wanted = {"Origin": ORIGIN, "Access-Control-Request-Method": "POST", "Access-Control-Request-Headers": names}
            preflight = send("OPTIONS", self.broker.url + path, wanted)
            self.assertEqual((preflight.status_code, preflight.headers["Access-Control-Allow-Headers"]), (204, names))
            response = send("POST", self.broker.url + path, {"Origin": ORIGIN, **headers})
            self.assertEqual((response.status_code, response.headers["Access-Control-Allow-Origin"]), (200, ORIGIN))
        self.assertEqual(self.api.get("/missing", headers={"Origin": ORIGIN}).headers["Access-Control-Allow-Origin"], ORIGIN)
        for path in ("/", "/metrics"):
            self.assertEqual(send("GET", self.broker.url + path, {"Origin": ORIGIN}).status_code, 403)

    def test_other_origins_and_hosts_are_refused(self) -> None:
        origins = [{"Origin": origin} for origin in (f"{ORIGIN}.example", "null", self.broker.url)]
        for headers in [*origins, {"Host": "page.example"}]:
            for path, extra in [(f"/v1{self.path}:publish", {}), ("/", SQS)]:
                response = send("POST", self.broker.url + path, headers | extra)
                self.assertEqual((response.status_code, response.headers.get("Access-Control-Allow-Origin")), (403, None))
        self.assertEqual(self.api.publish(self.topic), f"{self.topic}@0")

    def test_the_apis_can_be_turned_off(self) -> None:
        broker = self.enterContext(Broker(http__api="off")).ready()
        self.assert_error(send("POST", f"{broker.url}/v1{self.path}:publish"), 403, "http.api")
        self.assertIn("http.api", send("POST", broker.url, SQS).json()["message"])
        self.assertEqual(send("GET", f"{broker.url}/healthz").status_code, 200)

    def test_an_invalid_setting_is_named(self) -> None:
        for key in ("http.api", "http.allowed_origins", "http.push_hosts", "sqs.namespace"):
            with Broker(**{key.replace(".", "__"): "*"}) as broker:
                self.assertEqual(broker.process.wait(TIMEOUT_S), 2)
                self.assertIn(key, broker.log.read_text())

    def test_streams_take_the_connections_of_clients_and_leave_those_of_probes(self) -> None:
        broker = self.enterContext(Broker(open_files=256, console="off")).ready()
        api = self.enterContext(Api(broker))
        api.publish(self.topic)
        streams = [self.enterContext(api.get(f"{self.path}:events", stream=True)) for _ in range(200)]
        self.assertEqual([stream.status_code for stream in streams], [200] * 176 + [429] * 24)
        self.assertEqual(send("GET", f"{broker.url}/healthz").status_code, 200)
        streams[0].close()
        wait_until(lambda: api.post(f"{self.path}:publish").ok)

    def test_streams_with_a_token_in_the_url_leave_the_connections_of_probes(self) -> None:
        broker = self.enterContext(Broker(open_files=256, auth__mode="auto-tls")).ready()
        broker.ctl("topics", "create", self.topic, "--intent", "task_queue")
        api = self.enterContext(Api(broker))
        query = {"access_token": broker.ca.with_name("bootstrap_admin.token").read_text().strip()}
        streams = [self.enterContext(api.get(f"{self.path}:events", params=query, stream=True)) for _ in range(20)]
        self.assertEqual([stream.status_code for stream in streams], [200] * 20)
        self.assertEqual(send("GET", f"http://{broker.http}/healthz").status_code, 200)
