"""Listings from a broker without paging, and retries whose response is lost."""

from typing import Any
from unittest import mock

from danube_tasks import DanubeError, Refused
from danube_tasks._cluster import Cluster
from danube_tasks._errors import Away
from support import JOBS, Case

call_once = Cluster.call_once


class Admin(Case):
    async def test_a_broker_without_paging_ignores_nothing_in_silence(self) -> None:
        async def without_paging(*arguments: Any) -> Any:
            found = await call_once(*arguments)
            if hasattr(found, "knows_paging"):
                found.knows_paging = found.is_truncated = False
            return found

        await self.client.submit(JOBS)
        self.enterContext(mock.patch.object(Cluster, "call_once", without_paging))
        for listing in (self.client.task_page(), self.client.tasks(signal="go"), self.client.tasks(needs_input=True)):
            with self.assertRaisesRegex(Refused, "upgrade"):
                await listing
        with self.assertLogs("danube_tasks", "WARNING") as logs:
            self.assertEqual(len(await self.client.tasks(JOBS, limit=1)), 1)
        self.assertIn("was cut after 1", "".join(logs.output))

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
