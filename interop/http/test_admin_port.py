"""What a separate admin port keeps from the clients of a broker without authentication."""

import unittest

from brokers import Broker, free_address
from harness import Api, ok


class AdminPort(unittest.TestCase):
    def test_a_client_cannot_pause_a_queue_or_retry_a_task(self) -> None:
        broker = self.enterContext(Broker("--admin-addr", free_address()))
        api = self.enterContext(Api(broker))
        task = ok(api.post("/topics/default/jobs:publish", data="job"))["id"]
        for path, body in (("/topics/default/jobs:pause", {"is_paused": True}), (f"/tasks{task}:retry", {})):
            response = api.post(path, json=body)
            self.assertFalse(response.ok)
            self.assertIn("only its admin port", response.text)
