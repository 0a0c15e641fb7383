"""What `nodegate join` offers to a pool: which of this gateway's pools, and at which URL. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from ipaddress import ip_address
from urllib.parse import urlsplit

from nodegate.base.net.addresses import WILDCARDS, host_port, is_address, is_loopback, url_host_port
from nodegate.base.text.suggestions import did_you_mean
from nodegate.errors import BadDocument, Refused
from nodegate.model.companions import companion_name
from nodegate.nodes.joining.messages import Offer
from nodegate.views.models import PoolRow


def matching_pool(offer: Offer, pools: Sequence[PoolRow], wanted: str | None) -> PoolRow:
    """Choose the pool of this gateway whose kind and chain the remote pool accepts, according to its `offer`. `wanted`
    is the value of --pool. Raises Refused if no pool fits, and BadDocument if several fit or `wanted` is unknown."""
    names = [pool.name for pool in pools]
    if wanted is not None and wanted not in names:
        raise BadDocument.at("--pool", f"there is no pool {wanted!r}{did_you_mean(wanted, names)}")
    candidates = [pool for pool in pools if pool.kinds and wanted in {None, pool.name}]
    fitting = [pool for pool in candidates if _fits(pool, offer)]
    if not fitting:
        theirs = " or ".join(_describe(kind, chain) for kind, chain in offer.chains.items())
        ours = " and ".join(_describe(pool.kinds[0], pool.chain) for pool in candidates)
        raise Refused(f"{offer.page} takes {theirs}, but this gateway has {ours or 'no nodes'}")
    # Do not count a gRPC pool as a separate choice: it joins together with the JSON-RPC pool that it belongs to.
    if wanted is None:
        companions = {companion_name(pool.name) for pool in fitting if pool.up + pool.degraded}
        fitting = [pool for pool in fitting if pool.name not in companions]
    if len(fitting) > 1:
        raise BadDocument.at("--pool", f"choose one of {', '.join(pool.name for pool in fitting)}")
    return fitting[0]


def _fits(pool: PoolRow, offer: Offer) -> bool:
    kind = pool.kinds[0]
    return kind in offer.chains and (pool.chain is None or offer.chains[kind] in {None, pool.chain})


def _describe(kind: str, chain: str | None) -> str:
    if chain is None:
        return f"{kind} nodes"
    return f"{kind} nodes on chain {chain}"


def public_url(endpoint: str, seen: str) -> str:
    """The public URL of the local listener `endpoint`. `seen` is this gateway's IP address as the remote pool sees it.
    Raises BadDocument."""
    if not endpoint:
        raise BadDocument.at("--url", "give this gateway's public URL")
    parts = urlsplit(endpoint)
    host, port = url_host_port(endpoint)
    if is_loopback(host) and not is_loopback(seen):
        raise BadDocument.at(
            "gateway.listen",
            f'the pool cannot reach {parts.netloc}; listen on "[::]:{port}", or give the URL of your proxy with --url',
        )
    if host not in WILDCARDS and not is_address(host):
        return endpoint
    if parts.scheme == "https":
        example = parts._replace(netloc=host_port("node.example.org", port)).geturl()
        raise BadDocument.at("--url", f"give the name on this gateway's certificate, as in {example}")
    if host in WILDCARDS or (ip_address(seen).is_global and not ip_address(host).is_global):
        return parts._replace(netloc=host_port(seen, port)).geturl()
    return endpoint
