"""The document about one API key's recent requests at this gateway. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal

from pydantic import Field

from nodegate.views.models import View
from nodegate.views.requests import RequestRow

Period = Literal["hour", "day"]

LATENCY_BOUNDS_MS = (1, 2, 5, 10, 20, 50, 100, 200, 500, 1000, 2000, 5000, 10_000, 20_000, 60_000)
"""The exclusive upper bounds of the latency histogram's buckets. The last one also takes all longer times."""


class RequestCounts(View):
    """Requests by outcome, and the latency of the served ones, estimated from a histogram."""

    requests: int
    refused: int = Field(description="by a rule or limit")
    failed: int = Field(description="without a response, or with a status of 500 or above")
    p50_ms: float | None
    p90_ms: float | None
    p99_ms: float | None


class ActivityStep(RequestCounts):
    """An API key's requests in one time step of the reported period."""

    at: str = Field(description="the step's start")


class KeyActivityDocument(View):
    """An API key's recent requests at this gateway: counts over a period, and lists of the latest refused, failed and
    slow requests. These lists are newest first, and may include requests from before the period."""

    key: str
    pool: str | None = Field(description="null: all pools")
    pools: tuple[str, ...] = Field(description="the pools in which the key has made requests")
    period: Period
    step_seconds: int
    total: RequestCounts
    steps: tuple[ActivityStep, ...] = Field(description="oldest first; the last one has not ended yet")
    refused: tuple[RequestRow, ...]
    failed: tuple[RequestRow, ...]
    slow: tuple[RequestRow, ...] = Field(description="served, but after a second or more")


def percentile(histogram: Sequence[int], percent: int) -> float | None:
    """Estimate a percentile in ms by linear interpolation within its bucket; None for an empty histogram."""
    rank = sum(histogram) * percent / 100
    lower = 0
    for count, upper in zip(histogram, LATENCY_BOUNDS_MS, strict=True):
        if count and rank <= count:
            return round(lower + (upper - lower) * rank / count, 1)
        rank -= count
        lower = upper
    return None
