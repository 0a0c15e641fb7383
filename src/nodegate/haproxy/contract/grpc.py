"""What HAProxy and the relay must agree on for gRPC calls."""

from __future__ import annotations

from nodegate.haproxy.contract.headers import ACCOUNT, CHARGED, PRUNED, SOURCE, SUBSCRIPTION_LIMIT

GRPC_RESPONSE_HEADERS = (ACCOUNT, CHARGED, PRUNED, SOURCE, SUBSCRIPTION_LIMIT)
"""The internal headers of the response to a gRPC call from the relay. Clients must not get them."""
