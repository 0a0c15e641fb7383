from __future__ import annotations

import pytest

from nodegate.common.model import Node
from nodegate.common.settings import GatewaySettings
from nodegate.haproxy.config.firewall.sharing import Sharing
from nodegate.haproxy.runtime.bundled_tls import BundledTls


@pytest.mark.parametrize(
    ("url", "is_warned"),
    [
        ("https://rpc.example.org/v1/{key}", True),
        ("https://[2001:db8::1]:8545", True),
        ("http://rpc.example.org", False),
        ("https://localhost:8545", False),
        ("https://[::1]:8545", False),
    ],
)
def test_a_node_with_tls_on_another_host_is_warned_of_while_it_is_there(
    caplog: pytest.LogCaptureFixture, url: str, is_warned: bool
) -> None:
    tls = BundledTls(GatewaySettings())
    tls.check(Sharing(), is_bundled=True)
    tls.set_nodes([Node(id="joined", url=url, kind="evm")])
    for _ in range(2):
        tls.check(Sharing(), is_bundled=True)
        assert len(tls.warnings) == is_warned
    assert caplog.text.count("TLS to nodes and providers uses the bundled HAProxy") == is_warned
    tls.set_nodes([])
    tls.check(Sharing(), is_bundled=True)
    assert tls.warnings == ()


def test_tls_between_gateways_is_warned_of_until_another_haproxy_runs() -> None:
    tls = BundledTls(GatewaySettings())
    sharing = Sharing(listen="192.0.2.1:7000", certificate="own.pem", ca_file="ca.pem")
    tls.check(sharing, is_bundled=True)
    (warning,) = tls.warnings
    assert warning.startswith("TLS on 192.0.2.1:7000 uses the bundled HAProxy")
    tls.check(sharing, is_bundled=False)
    assert tls.warnings == ()
