"""`nodegate openstack provider` as a pool's provider, on a real Nova."""

from __future__ import annotations

import json
import subprocess
from uuid import uuid4

import pytest

from cloud.client import cloud_of, ended, make_flavor, make_network
from support import until_sync
from support.shared import Facts

pytestmark = [
    pytest.mark.scenario,
    pytest.mark.system,
    pytest.mark.timeout(1200),
    pytest.mark.usefixtures("calm_cloud"),
]


class Provider:
    """The provider's commands as a gateway would call them, for one node."""

    def __init__(self, facts: Facts) -> None:
        self.rc: dict[str, str] = facts["rc"][
            "admin"
        ]  # Nova takes a bound port away by the right of its caller
        self.node = f"main-auto-{uuid4().hex[:6]}"
        with cloud_of(self.rc) as connection:
            network, self.subnet = make_network(connection, f"nodes-{uuid4().hex[:6]}")
            self.network = str(network.name)

    def call(self, action: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        variables = {"NODEGATE_ACTION": action, "NODEGATE_NODE": self.node, "NODEGATE_POOL": "main"}
        return ended("provider", action, *arguments, rc=self.rc | variables)

    def servers(self) -> list[str]:
        with cloud_of(self.rc) as connection:
            return [each.name for each in connection.compute.servers() if each.name == self.node]


@pytest.fixture
def provider(cloud: Facts) -> Provider:
    make_flavor(cloud)
    return Provider(cloud)


def test_a_server_is_started_once_found_again_and_stopped(provider: Provider) -> None:
    arguments = ("--flavor", "baremetal", "--network", provider.network, "--port", "14265")
    first = provider.call("start", *arguments)
    assert first.returncode == 0, first.stderr
    node = json.loads(first.stdout)
    assert node["url"].startswith(f"http://{provider.subnet}.")
    assert node["url"].endswith(":14265")
    again = provider.call("start", *arguments)
    assert (json.loads(again.stdout), provider.servers()) == (node, [provider.node]), "an answer may get lost"

    assert provider.call("stop").returncode == 0
    until_sync(lambda: not provider.servers(), what="the cloud has removed the server")
    assert provider.call("stop").returncode == 0, "one that is gone is no error"


def test_a_missing_cloud_resource_is_named_in_the_error(provider: Provider) -> None:
    done = provider.call("start", "--flavor", "enormous", "--network", provider.network)
    assert (done.returncode, done.stdout) == (6, "")
    assert "no flavour 'enormous'" in done.stderr
    assert provider.servers() == []


def test_run_by_hand_the_provider_names_the_variable_that_a_gateway_sets() -> None:
    done = ended("provider", "stop", rc={})
    assert done.returncode == 3
    assert "NODEGATE_NODE" in done.stderr
