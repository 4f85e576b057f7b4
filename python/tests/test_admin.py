"""Retries whose response is lost."""

from typing import Any
from unittest import mock

from danube_tasks import DanubeError
from danube_tasks._cluster import Cluster
from danube_tasks._errors import Away
from support import JOBS, Case

call_once = Cluster.call_once


class Admin(Case):
    async def test_a_retry_is_sent_only_once(self) -> None:
        sent = []

        async def losing_retries(cluster: Cluster, name: str, *arguments: Any) -> Any:
            if name.endswith("/RetryTask"):
                sent.append(name)
                raise Away("the connection was lost")
            return await call_once(cluster, name, *arguments)

        task = await self.client.submit(JOBS)
        with mock.patch.object(Cluster, "call_once", losing_retries), self.assertRaisesRegex(DanubeError, "not confirmed"):
            await self.client.retry(task, again=True)
        self.assertEqual(len(sent), 1)
