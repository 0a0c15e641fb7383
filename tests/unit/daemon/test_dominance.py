"""When one private address counts as a proxy that nobody has named."""

from __future__ import annotations

import pytest

from nodegate.daemon.dominance import MIN_REQUESTS, dominant_client


def requests(address: str, percent: int) -> list[str]:
    return [address] * percent + [f"198.51.100.{number}" for number in range(100 - percent)]


@pytest.mark.parametrize("address", ["10.244.0.1", "172.17.0.1", "100.64.3.2", "fd00::1", "127.0.0.1", "::1"])
def test_a_private_address_is_dominant_from_nine_requests_in_ten(address: str) -> None:
    assert dominant_client(requests(address, 90), None) == address
    assert dominant_client(requests(address, 89), None) is None


@pytest.mark.parametrize("address", ["203.0.113.7", "2001:db8::1", "172.32.0.1", "127.0.1.9", "-", ""])
def test_no_other_address_escapes_bans_by_flooding(address: str) -> None:
    assert dominant_client(requests(address, 100), None) is None


def test_a_client_stays_dominant_down_to_half_of_the_requests() -> None:
    assert dominant_client(requests("10.0.0.1", 50), "10.0.0.1") == "10.0.0.1"
    assert dominant_client(requests("10.0.0.1", 49), "10.0.0.1") is None


@pytest.mark.parametrize("current", [None, "10.0.0.1"])
def test_a_few_requests_change_nothing(current: str | None) -> None:
    assert dominant_client(["10.0.0.2"] * (MIN_REQUESTS - 1), current) == current
