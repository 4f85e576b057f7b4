"""Catalog tokens and vended S3 keys that expire during an export."""

import json

from harness import LakeCase
from proxy import Exchange, Proxy
from servers import ENVIRONMENT, KEY, LAKEHOUSE, SECRET


class Authenticated(Exchange):
    server: "Issuer"

    def relay(self) -> None:
        prefix = f"epoch{self.server.epoch}."
        if "oauth" not in self.path:
            token = self.headers.get("Authorization", "")
            if prefix not in token:
                self.server.refused += 1
                self.fail(401)
                return
            self.headers.replace_header("Authorization", token.replace(prefix, ""))
        status, _, body = self.forward()
        answer = json.loads(body or "{}")
        if "access_token" in answer:
            answer["access_token"] = prefix + answer["access_token"]
        if "metadata" in answer:
            answer["config"] = {"s3.access-key-id": KEY, "s3.secret-access-key": self.server.secret}
        self.answer(status, [], body and json.dumps(answer).encode())


class Issuer(Proxy):
    """A catalog that vends `secret`, and whose tokens are valid until `epoch` changes."""

    def __init__(self, target: str) -> None:
        super().__init__(target)
        self.RequestHandlerClass, self.epoch, self.secret = Authenticated, 0, SECRET


class Credentials(LakeCase):
    def setUp(self) -> None:
        super().setUp()
        self.issuer = self.enterContext(Issuer(self.warehouse.catalog))
        self.addresses = {"uri": self.issuer.url, "oauth2-server-uri": f"{self.issuer.url}/v1/oauth/tokens"}
        self.create_topic()
        self.publish(5)

    def test_buffered_rows_outlast_their_token_and_their_keys(self) -> None:
        properties = {name: value for name, value in self.warehouse.properties().items() if "access-key" not in name}
        exporter = self.exporter(catalog={"type": "rest", "properties": properties | self.addresses}, compaction={})
        self.issuer.secret = "expired-at-the-commit"
        keys = {"AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": "overridden"}
        exporter.spawn([LAKEHOUSE, "--config", exporter.config], ENVIRONMENT | keys)
        exporter.wait_until(lambda: exporter.metric("buffered_bytes"))
        self.issuer.epoch, self.issuer.secret = 1, SECRET
        exporter.stop()
        self.assertGreater(self.issuer.refused, 0)
        self.assert_exactly_once()

    def test_a_token_that_expires_during_a_commit_is_renewed(self) -> None:
        exporter = self.exporter(self.addresses)
        with self.issuer.holding(b"add-snapshot", exporter) as commit:
            self.issuer.epoch = 1
            commit.relay()
        self.assertNotIn("epoch0.", exporter.finish())
        self.assertGreater(self.issuer.refused, 0)
        self.assert_exactly_once()
