"""The broker that `danube_tasks.testing` starts."""

import errno
import socket
import unittest
from urllib.parse import urlsplit

from danube_tasks.testing import local_broker


class Restart(unittest.IsolatedAsyncioTestCase):
    async def test_a_killed_brokers_ports_stay_reserved_for_its_restart(self):
        async with local_broker() as broker:
            await broker.kill()
            for url in (broker.url, broker.console_url):
                # Without SO_REUSEADDR, a bind is refused for each port that the system would not offer.
                with socket.socket() as other, self.assertRaises(OSError) as raised:
                    other.bind(("127.0.0.1", urlsplit(url).port))
                self.assertEqual(raised.exception.errno, errno.EADDRINUSE)
            await broker.start()
