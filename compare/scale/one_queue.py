"""What the cases with a single queue share."""

from brokers import Broker

from .case import Case
from .cluster import Cluster
from .rpc import TASKS
from .task_queue import TaskQueue


class OneQueue(Case):
    def __init__(self, cluster: Cluster, size: int) -> None:
        super().__init__(cluster, size)
        self.queue = TaskQueue("/default/jobs")

    async def create(self) -> None:
        await self.connection.call(f"{TASKS}/CreateQueue", topic=self.queue.name)
        await self.connect_to_owner()

    async def connect_to_owner(self) -> None:
        """Spares the brokers the forwarding of the next calls."""
        (owner,) = await self.placement()
        self.connection = self.cluster.connections[owner]

    async def placement(self) -> dict[Broker, list[str]]:
        return {await self.cluster.owner(self.connection, self.queue.name): [self.queue.name]}
