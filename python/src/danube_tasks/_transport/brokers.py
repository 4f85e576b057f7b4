"""The addresses of the brokers, and the order in which a client tries them."""

# How long a broker that is down is tried only after the others, in seconds. A failover takes less.
AVOID_S = 15.0


class Brokers:
    """The address that the user gave, and those that the cluster has listed last. The given one is never forgotten."""

    def __init__(self, given: str) -> None:
        self.given = given
        # In the order in which they are tried.
        self.urls = [given]
        # Empty until a cluster has answered. If it lacks the given address, that may be a proxy's.
        self.listed: list[str] = []
        self._down_at: dict[str, float] = {}

    @property
    def current(self) -> str:
        return self.urls[0]

    def learn(self, listed: list[str]) -> None:
        if listed != self.listed:
            self.listed = listed
            kept = [url for url in self.urls if url == self.given or url in listed]
            self.urls = list(dict.fromkeys([*kept, *listed]))
            self._down_at = {url: at for url, at in self._down_at.items() if url in self.urls}

    def mark_down(self, url: str, now: float) -> None:
        """Records that a broker did not respond, or cannot serve."""
        if url in self.urls:
            self._down_at[url] = now

    def is_avoided(self, url: str, now: float) -> bool:
        return url in self._down_at and now - self._down_at[url] < AVOID_S

    def leave(self, url: str, now: float, is_behind_proxy: bool) -> None:
        """Moves on from `url`, if that is the current address."""
        if url != self.current:
            return
        self.urls.append(self.urls.pop(0))
        if is_behind_proxy and url != self.given:
            # A proxy's address may be the only one that this client can reach.
            self.urls.sort(key=lambda other: other != self.given)
        else:
            self.urls.sort(key=lambda other: self.is_avoided(other, now))
