"""System checks: certificates, clock, upgrades, disk and memory. Pure."""

from __future__ import annotations

from fnmatch import fnmatchcase

from nodegate.haproxy.runtime.certificate import certificate_expiry
from nodegate.host.doctor.facts import (
    CheckResult,
    Expect,
    HostFacts,
    Inconclusive,
    bad,
    bad_if_any,
    format_list,
    good,
)

_DAY = 86_400.0


def tls_certificate(facts: HostFacts, _expect: Expect) -> CheckResult | None:
    """No certificate has expired, and the gateway's configured certificate file exists."""
    if missing := (facts.maybe("expected") or {}).get("no_certificate"):
        return bad(f"{missing} (gateway.tls_certificate) is not there: no client trusts the gateway")
    remaining = _seconds_to_expiry(facts)
    if not remaining:
        return None
    expired = [f"{path} ended {-left / _DAY:.0f} days ago" for path, left in remaining.items() if left <= 0]
    return bad_if_any(expired, f"{len(remaining)} valid")


def tls_renewal(facts: HostFacts, expect: Expect) -> CheckResult | None:
    """No certificate expires soon. Expired ones are reported by `tls_certificate`."""
    days = {path: left / _DAY for path, left in _seconds_to_expiry(facts).items() if left > 0}
    if not days:
        return None
    minimum = expect.wanted.certificate_days
    soon = [f"{path}: {left:.0f} days" for path, left in days.items() if left < minimum]
    return bad_if_any(soon, f"at least {min(days.values()):.0f} days left")


def _seconds_to_expiry(facts: HostFacts) -> dict[str, float]:
    """Seconds until each certificate expires. Raises Inconclusive if one is unreadable."""
    found: dict[str, float] = {}
    closed = []
    for item in facts.get("certificates"):
        moment = certificate_expiry("\n".join(item.get("chain", ())))
        if moment is None:
            closed.append(f"{item['path']}: {item.get('unknown', 'not a certificate that can be read')}")
        else:
            found[item["path"]] = moment - facts.now
    if closed and not any(left <= 0 for left in found.values()):
        raise Inconclusive(format_list(closed))
    return found


def time_service(facts: HostFacts, _expect: Expect) -> CheckResult | None:
    """A time service runs. The check is skipped in a container, which uses its host's clock."""
    if facts.get("identity")["container"]:
        return None
    services = facts.get("time_service")
    if services:
        return good(f"{format_list(services)} runs")
    return bad("no time service runs")


def time_synchronized(facts: HostFacts, expect: Expect) -> CheckResult:
    """Check that the kernel reports a synchronised clock, and that the time is close to the auditing machine's."""
    ahead = facts.maybe("clock_ahead") or 0.0
    if abs(ahead) > expect.wanted.clock_difference:
        direction = "ahead of" if ahead > 0 else "behind"
        return bad(f"{abs(ahead):.0f} s {direction} the checking machine's clock")
    container = facts.get("identity")["container"]
    if container:
        state = facts.maybe("time_synchronized")
    else:
        state = facts.get("time_synchronized")
    if state is not None and state["synchronized"]:
        return good(f"within {state['max_error']:.3f} s")
    if container:
        raise Inconclusive(
            f"the clock belongs to the machine outside this container ({container}); look there"
        )
    return bad("the kernel clock is unsynchronised")


_UPGRADES = {
    "installed": "not installed",
    "on": "not switched on",
    "applies": "it only downloads (apply_updates in /etc/dnf/automatic.conf)",
    "timer": "its timers do not run",
    "lists": "lists of packages are not fetched",
    "origins": "security is not among its origins",
    "source": "apt has no source of security upgrades",
}
"""Messages about automatic security upgrades, keyed by the gathered flag whose being false causes them. Only hosts with
apt report `lists`, `origins` and `source`."""


def upgrades(facts: HostFacts, _expect: Expect) -> CheckResult:
    state = facts.get("upgrades")
    missing = [message for name, message in _UPGRADES.items() if not state.get(name, True)]
    if missing:
        return bad(f"{state['how']}: {format_list(missing)}")
    return good(f"{state['how']} is on")


def selinux_mode(facts: HostFacts, _expect: Expect) -> CheckResult | None:
    state = facts.get("selinux")
    if state is None:
        return None
    now = state["mode"]
    at_boot = state["at_boot"]
    if now == at_boot:
        text = now
    else:
        text = f"{now} now, {at_boot} in /etc/selinux/config"
    return CheckResult(now == at_boot == "enforcing", text)


def reboot_pending(facts: HostFacts, _expect: Expect) -> CheckResult:
    packages = facts.get("reboot")
    if packages:
        return bad(f"{format_list(packages)} since the last boot")
    return good("none")


def disk_space(facts: HostFacts, expect: Expect) -> CheckResult:
    """Every file system has enough free bytes and inodes."""
    minimum = expect.wanted.disk_free
    disks = facts.get("disks")
    full = []
    for item in disks:
        if item["free"] < minimum:
            full.append(f"{item['mount']} has {item['free']:.0%} of its space left")
        elif item["free_inodes"] is not None and item["free_inodes"] < minimum:
            full.append(f"{item['mount']} has {item['free_inodes']:.0%} of its inodes left")
    tightest = min(disks, key=lambda item: float(item["free"]))
    return bad_if_any(full, f"{tightest['mount']} has {tightest['free']:.0%} left")


def database_space(facts: HostFacts, expect: Expect) -> CheckResult:
    state = facts.get("node_data")
    free = state["free_bytes"] / 2**30
    return CheckResult(free >= expect.wanted.database_free, f"{free:.0f} GiB free for {state['path']}")


def kernel_network(facts: HostFacts, expect: Expect) -> CheckResult:
    wanted = [setting.split("=") for setting in expect.wanted.sysctl]
    wrong = [
        f"{name} is {now}"
        for pattern, value in wanted
        for name, now in facts.get("kernel").items()
        if fnmatchcase(name, pattern) and now != value
    ]
    if wrong and (container := facts.get("identity")["container"]):
        raise Inconclusive(
            f"{format_list(wrong)}; that may be controlled by the machine outside this {container}"
        )
    return bad_if_any(wrong, "as wanted")


def memory(facts: HostFacts, expect: Expect) -> CheckResult:
    state = facts.get("memory")
    message = f"{state['available'] / 2**30:.1f} of {state['total'] / 2**30:.1f} GiB available"
    return CheckResult(state["available"] / state["total"] >= expect.wanted.memory_free, message)


def journal_limit(facts: HostFacts, _expect: Expect) -> CheckResult:
    if size := facts.get("journal"):
        return good(f"SystemMaxUse={size}")
    return bad("SystemMaxUse is not set: a tenth of the file system, at most 4 GB")
