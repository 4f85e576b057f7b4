"""The attributes of a request: where its reply goes, which subscription sends it, and when the request expires."""

import time
from dataclasses import dataclass
from typing import Any

from .._errors import Refused
from .._message import PREFIX, attributes_of
from .._values.duration import millis

# The subscription that replies to a request, or whose outcome a child's parent gets. To others, the message is a plain task.
REPLY_FROM = "x-reply-from"
# A request with a longer timeout does not expire. The broker refuses durations of over 100 years.
_EXPIRES_S_MAX = 365 * 24 * 3600


@dataclass(frozen=True, slots=True)
class Call:
    """What the caller of a request has asked for."""

    timeout_s: float
    reply_topic: str
    subscription: str

    def attributes(self) -> dict[str, str]:
        return {PREFIX + "reply-to": self.reply_topic, PREFIX + "deadline-ms": str(millis(time.time()) + millis(self.timeout_s))}

    def complete(self, attributes: dict[str, str], topic: str, probe: Any) -> None:
        """Adds the attributes that depend on the topic, which the `ProbeTaskResponse` describes."""
        if subscription := self.subscription or probe.result_subscription:
            attributes[REPLY_FROM] = subscription
        elif probe.needs_subscription:
            raise Refused(f"{topic} has several subscriptions, and none is `workers`; pass the `subscription` that should reply")
        has_expiry = any(name.startswith(PREFIX + "expires-") for name in attributes if isinstance(name, str))
        if probe.expires_requests and not has_expiry and self.timeout_s <= _EXPIRES_S_MAX:
            attributes.update(attributes_of({"expires": self.timeout_s}))
