"""`nodegate openstack purge` on a real Neutron with several projects."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from cloud.client import cloud_of, ended, make_network
from cloud.snapshot import snapshot
from cloud.tenant import Size, fill, outside
from support import until_sync
from support.shared import Facts

pytestmark = [
    pytest.mark.scenario,
    pytest.mark.system,
    pytest.mark.timeout(1800),
    pytest.mark.usefixtures("calm_cloud"),
]

HIDDEN_PORT_OWNERS = ("network:floatingip", "network:router_gateway")
GROUPS = 40
"""So many that a purge of them, one by one, can be interrupted."""


class Tenant:
    """A project of the test's own, with a user of its own in it."""

    def __init__(self, facts: Facts) -> None:
        name = f"tenant-{uuid4().hex[:6]}"
        with cloud_of(facts["rc"]["admin"]) as admin:
            self.project = admin.identity.create_project(name=name, domain_id="default")
            user = admin.identity.create_user(
                name=name, password="secret", default_project_id=self.project.id
            )
            admin.identity.assign_project_role_to_user(
                self.project.id, user.id, admin.identity.find_role("member").id
            )
        self.facts = facts | {
            "rc": facts["rc"] | {name: facts["rc"]["demo"] | {"OS_USERNAME": name, "OS_PROJECT_NAME": name}}
        }
        self.name = name
        self.rc: dict[str, str] = self.facts["rc"][name]

    def fill(self, size: Size) -> None:
        fill(self.facts, self.name, size)

    def purge(
        self, *arguments: str, state: Path, rc: dict[str, str] | None = None, said: str = ""
    ) -> subprocess.CompletedProcess[str]:
        return purge(*arguments, state=state, rc=self.rc if rc is None else rc, said=said)

    def left(self) -> Counter[str]:
        """What the project still has, counted by Neutron itself."""
        with cloud_of(self.facts["rc"]["admin"]) as admin:
            network = admin.network
            found: Counter[str] = Counter()
            for name in (
                "ips",
                "trunks",
                "routers",
                "ports",
                "networks",
                "subnets",
                "subnet_pools",
                "address_scopes",
                "address_groups",
                "qos_policies",
            ):
                found[name] = sum(each.project_id == self.project.id for each in getattr(network, name)())
            groups = network.security_groups(project_id=self.project.id)
            found["groups"] = sum(each.name != "default" for each in groups)
        return +found


def purge(
    *arguments: str, state: Path, rc: dict[str, str], said: str = ""
) -> subprocess.CompletedProcess[str]:
    return ended("purge", *arguments, rc=rc | {"XDG_STATE_HOME": str(state)}, said=said)


@pytest.fixture
def tenant(cloud: Facts) -> Tenant:
    return Tenant(cloud)


def document(done: subprocess.CompletedProcess[str]) -> dict[str, Any]:
    assert done.stdout, done.stderr
    found: dict[str, Any] = json.loads(done.stdout)
    return found


def test_a_full_tenant_is_purged_and_other_tenants_are_untouched(
    cloud: Facts, tenant: Tenant, tmp_path: Path
) -> None:
    other = Tenant(cloud)
    with cloud_of(other.rc) as connection:
        connection.network.create_router(name="others-router")
    tenant.fill(Size())

    shown = document(tenant.purge("--dry-run", "--json", state=tmp_path))
    assert shown["counts"] == {
        "port-forwarding": 1,
        "floating-ip": 3,
        "trunk": 1,
        "route": 2,
        "router-interface": 2,
        "router": 2,
        "port": 9,
        "subnet": 4,
        "network": 4,
        "security-group-rule": 3,
        "security-group": 3,
        "subnet-pool": 1,
        "address-scope": 1,
        "address-group": 1,
    }
    assert tenant.left()["networks"] == 4, "a dry run deletes nothing"

    wrong = tenant.purge(state=tmp_path, said="another-project\n")
    assert (wrong.returncode, tenant.left()["networks"]) == (5, 4), "the wrong name deletes nothing"

    # The administrator sees everybody's things, and must still take this project's only.
    admin = cloud["rc"]["admin"]
    done = document(tenant.purge("--project", tenant.name, "--yes", "--json", state=tmp_path, rc=admin))
    assert Counter(each["outcome"] for each in done["results"]) == {
        "deleted": 42
    }  # with 5 ports on "outside"
    assert tenant.left() == {}
    assert other.left() == {"routers": 1}
    with cloud_of(admin) as connection:
        assert {connection.network.find_network(name).id for name in ("outside", "common")} == set(
            outside(cloud).values()
        )


def test_exactly_what_was_reviewed_goes_even_after_an_interruption(tenant: Tenant, tmp_path: Path) -> None:
    tenant.fill(Size(networks=2, ports=4, routers=1, floating_ips=1, trunks=0, groups=2))
    shown = document(tenant.purge("--dry-run", "--json", state=tmp_path))
    with cloud_of(tenant.rc) as connection:
        newcomer = connection.network.create_network(name="newcomer")
        first = next(each for each in shown["layers"][0] if each["name"].startswith("on-common"))
        connection.network.delete_port(first["id"])  # somebody was faster

    done = tenant.purge("--apply", shown["digest"], "--json", state=tmp_path)
    results = document(done)["results"]
    assert done.returncode == 0, results
    assert tenant.left() == {"networks": 1}
    again = tenant.purge("--apply", shown["digest"], "--json", state=tmp_path)
    assert (again.returncode, document(again)["results"]) == (0, [])
    with cloud_of(tenant.rc) as connection:
        assert connection.network.get_network(newcomer.id).name == "newcomer"
    unknown = tenant.purge("--apply", "0123456789abcdef", state=tmp_path)
    assert (unknown.returncode, "no dry run '0123456789abcdef' was made here" in unknown.stderr) == (6, True)


def test_a_resource_that_cannot_be_deleted_is_reported_with_the_reason(
    cloud: Facts, tenant: Tenant, tmp_path: Path
) -> None:
    """Another project's port on a network of ours: Neutron would refuse to delete the network."""
    with cloud_of(tenant.rc) as connection:
        network = connection.network.create_network(name="busy")
        connection.network.create_subnet(
            network_id=network.id, name="busy", ip_version=4, cidr="10.50.0.0/24"
        )
    other = Tenant(cloud)
    with cloud_of(cloud["rc"]["admin"]) as admin:
        port = admin.network.create_port(network_id=network.id, project_id=other.project.id, name="guest")
    done = tenant.purge("--yes", "--json", state=tmp_path)
    stayed = {each["kind"]: each["why"] for each in document(done)["results"] if each["outcome"] == "stayed"}
    assert done.returncode == 1
    assert stayed == dict.fromkeys(("network", "subnet"), "used by port guest, which is kept")

    with cloud_of(cloud["rc"]["admin"]) as admin:
        admin.network.delete_port(port)
    assert tenant.purge("--yes", state=tmp_path).returncode == 0
    assert tenant.left() == {}


def purge_exactly(tenant: Tenant, *arguments: str, state: Path, user: str = "", code: int = 0) -> set[str]:
    """Purge, and compare the complete cloud before and after with the plan. Returns the ids that are gone."""
    before = snapshot(tenant.facts)
    rc = tenant.facts["rc"][user or tenant.name]
    done = tenant.purge("--project", tenant.name, "--yes", "--json", *arguments, state=state, rc=rc)
    after = snapshot(tenant.facts)
    planned = {each["id"] for layer in document(done)["layers"] for each in layer}
    if user != "admin":  # a member cannot see the ports behind gateways and floating IPs
        hidden = [each for each in before.values() if each.get("device_owner") in HIDDEN_PORT_OWNERS]
        planned |= {each["id"] for each in hidden if each["device_id"] in planned}
    assert before.keys() - after.keys() == planned
    kept = {each["id"] for each in document(done)["stays"]}
    for key in {before[each].get("security_group_id") for each in planned} & (after.keys() - kept):
        assert after[key]["name"] == "default"  # it lost planned rules, which are compared separately
        for name in ("security_group_rules", "revision_number", "updated_at"):
            del before[key][name], after[key][name]
    assert after == {key: each for key, each in before.items() if key not in planned}
    assert done.returncode == code, document(done)["results"]
    return planned


def allow(network: Any, group: Any, **source: str) -> Any:
    return network.create_security_group_rule(
        security_group_id=group.id, direction="ingress", protocol="tcp", **source
    )


def share(network: Any, kind: str, shared: Any, target: str, action: str = "access_as_shared") -> Any:
    return network.create_rbac_policy(
        object_type=kind, object_id=shared.id, action=action, target_project_id=target
    )


@pytest.mark.alone_in_cloud
@pytest.mark.parametrize("user", ["", "admin"], ids=["member", "admin"])
def test_the_plan_is_the_whole_effect_on_the_cloud(tenant: Tenant, tmp_path: Path, user: str) -> None:
    tenant.fill(Size(networks=3, ports=3, routers=1, interfaces=2, floating_ips=1))
    with cloud_of(tenant.rc) as connection:
        network = connection.network
        db, app, web, lent = (
            network.create_security_group(name=name) for name in ("db", "app", "web", "lent")
        )
        office = network.create_address_group(name="office", addresses=["192.0.2.0/24"])
        network.set_tags(db, ["protected"])
        allow(network, db, remote_group_id=app.id)
        allow(network, app, remote_group_id=web.id)
        allow(network, web, remote_address_group_id=office.id)
        default_rule = allow(network, network.find_security_group("default"))
        team, _ = make_network(connection, "team")
        share(network, "network", team, uuid4().hex)
        share(network, "security_group", lent, uuid4().hex)
        junk, _ = make_network(connection, "junk")
        dhcp = network.create_port(network_id=junk.id, device_owner="network:dhcp")
        addresses = list(network.ips())
        for address in addresses:
            network.set_tags(address, ["protected"])

    gone = purge_exactly(tenant, "--keep", "parent0-*", state=tmp_path, user=user)
    assert {junk.id, dhcp.id} <= gone
    assert gone.isdisjoint(each.id for each in (db, app, web, office, lent, team, default_rule, *addresses))

    included = [f"--include={each.id}" for each in (db, lent, team, *addresses)]
    assert default_rule.id in purge_exactly(tenant, *included, state=tmp_path, user=user)
    assert tenant.left() == {}


@pytest.mark.alone_in_cloud
def test_an_administrators_purge_changes_nothing_of_other_projects(
    cloud: Facts, tenant: Tenant, tmp_path: Path
) -> None:
    public = outside(cloud)["outside"]
    ours = {"project_id": tenant.project.id}
    theirs = {"project_id": Tenant(cloud).project.id}
    with cloud_of(tenant.rc) as connection:
        external, _ = make_network(connection, "external")
        routed, _ = make_network(connection, "routed")
    with cloud_of(cloud["rc"]["admin"]) as admin:
        network = admin.network
        remote = network.create_security_group(name="remote", **ours)
        allow(
            network,
            network.create_security_group(name="guest", **theirs),
            remote_group_id=remote.id,
            **theirs,
        )
        host, unused, lent = (
            network.create_network(name=name, **ours) for name in ("host", "unused", "lent")
        )
        network.create_subnet(network_id=host.id, ip_version=4, cidr="10.52.0.0/24", **theirs)
        share(network, "network", lent, theirs["project_id"])
        marker = share(network, "network", unused, theirs["project_id"], "access_as_external")
        share(network, "network", external, theirs["project_id"], "access_as_external")
        network.create_ip(floating_network_id=external.id, **theirs)
        router = network.create_router(external_gateway_info={"network_id": public}, **ours)
        network.add_interface_to_router(router, subnet_id=next(network.subnets(network_id=routed.id)).id)
        direct, forwarded = (network.create_port(network_id=routed.id, **ours) for _ in range(2))
        network.create_ip(floating_network_id=public, port_id=direct.id, **theirs)
        network.create_floating_ip_port_forwarding(
            network.create_ip(floating_network_id=public, **theirs),
            internal_port_id=forwarded.id,
            internal_ip_address=forwarded.fixed_ips[0]["ip_address"],
            internal_port=22,
            external_port=2222,
            protocol="tcp",
        )

    gone = purge_exactly(
        tenant, "--include=external", "--include=unused", state=tmp_path, user="admin", code=1
    )
    assert gone == {unused.id, marker.id}


@pytest.mark.alone_in_cloud
def test_a_member_keeps_networks_with_subnets_or_floating_ips_of_others(
    cloud: Facts, tenant: Tenant, tmp_path: Path
) -> None:
    other = Tenant(cloud).project.id
    with cloud_of(tenant.rc) as connection:
        external, _ = make_network(connection, "external")
        host = connection.network.create_network(name="host")
        share(connection.network, "network", external, other, "access_as_external")
    with cloud_of(cloud["rc"]["admin"]) as admin:
        admin.network.create_ip(floating_network_id=external.id, project_id=other)
        admin.network.create_subnet(network_id=host.id, ip_version=4, cidr="10.54.0.0/24", project_id=other)

    assert purge_exactly(tenant, "--include=external", state=tmp_path, code=1) == set()


@pytest.mark.alone_in_cloud
def test_a_reviewed_plan_spares_what_has_become_needed(tenant: Tenant, tmp_path: Path) -> None:
    with cloud_of(tenant.rc) as connection:
        network = connection.network
        grown, tagged, lent, junk = (
            network.create_network(name=name) for name in ("grown", "tagged", "lent", "junk")
        )
        web = network.create_security_group(name="web")
        digest = document(tenant.purge("--dry-run", "--json", state=tmp_path))["digest"]
        network.create_subnet(network_id=grown.id, ip_version=4, cidr="10.53.0.0/24")
        network.set_tags(tagged, ["protected"])
        share(network, "network", lent, uuid4().hex)
        allow(network, network.find_security_group("default"), remote_group_id=web.id)

    assert purge_exactly(tenant, "--apply", digest, state=tmp_path, code=1) == {junk.id}


def test_excluded_protected_and_recent_resources_stay(tenant: Tenant, tmp_path: Path) -> None:
    with cloud_of(tenant.rc) as connection:
        kept = connection.network.create_network(name="keep-me")
        connection.network.create_subnet(network_id=kept.id, name="kept", ip_version=4, cidr="10.51.0.0/24")
        protected = connection.network.create_network(name="treasure")
        connection.network.set_tags(protected, ["Protected"])
        connection.network.create_network(name="rubbish")
    assert tenant.purge("--older-than", "1d", "--yes", state=tmp_path).returncode == 0
    assert tenant.left() == {"networks": 3, "subnets": 1}
    done = tenant.purge("--keep", "keep-*", "--yes", state=tmp_path)
    assert done.returncode == 0
    assert "protected by the tag 'protected'" in done.stdout
    assert tenant.left() == {"networks": 2, "subnets": 1}
    assert tenant.purge("--include", "treasure", "--yes", state=tmp_path).returncode == 0
    assert tenant.left() == {}


@pytest.mark.alone_in_cloud
def test_a_cloud_that_stops_responding_midway_is_reported_and_a_second_run_completes(
    cloud: Facts, tenant: Tenant, tmp_path: Path
) -> None:
    with cloud_of(tenant.rc) as connection, ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda n: connection.network.create_security_group(name=f"g{n}"), range(GROUPS)))
    command = [sys.executable, "-m", "nodegate", "openstack", "purge", "--yes", "--json", "--parallel", "1"]
    environment = os.environ | tenant.rc | {"XDG_STATE_HOME": str(tmp_path)}
    with cloud_of(tenant.rc) as connection:
        before = len(list(connection.network.security_groups()))
        process = subprocess.Popen(
            command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env=environment
        )
        # One short query each time: listing all remaining resources takes as long as the rest of the purge.
        until_sync(
            lambda: len(list(connection.network.security_groups())) < before,
            within=300,
            what="the purge has begun",
        )
        process.send_signal(signal.SIGINT)
    out, err = process.communicate(timeout=120)
    left = tenant.left()["groups"]
    assert process.returncode == 1, err
    results = json.loads(out)["results"]
    assert sum(each["why"] == "stopped before its turn" for each in results) == left > 0

    os.killpg(cloud["neutron_pid"], signal.SIGSTOP)
    try:
        dead = tenant.purge("--yes", state=tmp_path, rc=tenant.rc | {"OS_API_TIMEOUT": "3"})
    finally:
        os.killpg(cloud["neutron_pid"], signal.SIGCONT)
    assert dead.returncode == 4
    assert "does not respond" in dead.stderr
    assert tenant.purge("--yes", state=tmp_path).returncode == 0
    assert tenant.left() == {}


@pytest.mark.parametrize(
    ("user", "changes", "arguments", "code", "said"),
    [
        ("admin", {}, ("--project", "nobody"), 6, "no project 'nobody'"),
        ("demo", {}, ("--project", "other"), 5, "these credentials may not do that"),
        ("demo", {}, ("--older-than", "soon"), 3, "'soon' is not a duration"),
        ("demo", {"OS_REGION_NAME": "two"}, (), 6, "the cloud has no region 'two'"),
    ],
)
def test_an_invalid_invocation_gets_a_clear_error(
    cloud: Facts,
    tmp_path: Path,
    user: str,
    changes: dict[str, str],
    arguments: tuple[str, ...],
    code: int,
    said: str,
) -> None:
    done = purge(*arguments, "--yes", state=tmp_path, rc=cloud["rc"][user] | changes)
    assert (done.returncode, said in done.stderr) == (code, True), done.stderr
