"""The kinds of stories. To add an operation, write a method with `@operation` in the class that has its feature."""

from .access import Access, Quotas
from .catalog import Definitions, Schedules, Schemas
from .devices import Edges, Mqtt
from .expiry import Expiry, IdleTopics, Realtime
from .families import Families
from .filters import KeyFilters
from .ledgers import Ledgers
from .queues import Exports, Limits
from .sessions import Names, Sessions
from .settings import Settings
from .sqs import Sqs
from .streams import Streams
from .tasks import Tasks
from .webhooks import Webhooks
from .workflows import Deploys, Workflows

#: A wave takes its stories from this list in turn.
KINDS = [
    Tasks,
    Families,
    Streams,
    Sqs,
    Exports,
    Tasks,
    Workflows,
    Sessions,
    Names,
    Limits,
    Webhooks,
    Schemas,
    Tasks,
    Definitions,
    Schedules,
    Deploys,
    Access,
    Quotas,
    Mqtt,
    KeyFilters,
    Settings,
    IdleTopics,
    Ledgers,
]
#: These wait for timers of the broker that no setting shortens, so only long runs have them.
SLOW_KINDS = [Expiry, Realtime, Edges]
