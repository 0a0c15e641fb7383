"""A cache for responses that a node need not send again in each probe, such as its version. Pure."""

from __future__ import annotations

from nodegate.model import Answer, Instant, Question, Seconds

MAX_AGE = Seconds(60.0)
MAX_RESPONSES = 4
MAX_BODY_BYTES = 4096


class ReusableResponses:
    """Caches one node's successful responses to probe requests whose result rarely changes, such as its version. Such
    requests are marked by a `reuse_key`."""

    def __init__(self) -> None:
        self._kept: dict[tuple[str, bytes], tuple[str, Answer]] = {}
        self._until = 0.0

    def get(self, request: Question) -> Answer | None:
        key, response = self._kept.get((request.path, request.body), ("", None))
        return response if key == request.reuse_key else None

    def add(self, request: Question, response: Answer) -> None:
        identity = (request.path, request.body)
        self._kept.pop(identity, None)
        if (
            response.status == 200
            and len(response.body) <= MAX_BODY_BYTES
            and len(self._kept) < MAX_RESPONSES
        ):
            self._kept[identity] = (request.reuse_key, response)

    def expire(self, now: Instant, *, has_failed: bool) -> None:
        """Drop all responses if they are old, or if a probe `has_failed`: the node may have been restarted."""
        if has_failed or now >= self._until:
            self._kept.clear()
            self._until = now + MAX_AGE
