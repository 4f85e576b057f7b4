"""The kinds of stories. To add an operation, write a method with `@operation` in the class that has its feature."""

from .catalog import Definitions, Schedules, Schemas
from .families import Families
from .queues import Exports, Limits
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
    Limits,
    Webhooks,
    Schemas,
    Tasks,
    Definitions,
    Schedules,
    Deploys,
]
