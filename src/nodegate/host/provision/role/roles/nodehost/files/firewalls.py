"""Finds the firewall in charge of a host, and builds the files that configure ufw or firewalld. Read-only.

Each firewall is configured by files and one reload, so `guard.sh` applies and rolls back all of them in the same way.
An opening has a `protocol` (tcp, udp or ip), a `port` and `sources` (empty: everybody). With ip, the port is the number
of an IP protocol. A playbook may also name such a protocol, with the port 0.
"""

from __future__ import annotations

import glob
import hashlib
import os
import re
from collections.abc import Iterator
from functools import lru_cache

from .facts import Item, at, is_packaged, output, root_file, text_of
from .sshd import Login, present_ports

NAME = "nodehost"
DIGEST = "/var/lib/nodehost/nft.sha256"
ARMED = "/var/lib/nodehost/kept/armed.sh"
NFTABLES = "/etc/nftables.conf"
INCLUDED = "/etc/nftables.nodehost.conf"
"""The file for the role's table if the owner keeps their own /etc/nftables.conf, which then includes it."""
INCLUDE = f'include "{INCLUDED}"\n'
MAX_INCLUDE_DEPTH = 16
STOP_FILE = "/etc/systemd/system/nftables.service.d/nodehost.conf"
STOP_TEXT = f"""\
# The package's unit flushes all tables when it stops or restarts, also those of Docker and fail2ban.
[Service]
ExecStop=
ExecStop=-/usr/sbin/nft delete table inet {NAME}
"""
UFW_ACCEPTS = re.compile(r"(?m)^DEFAULT_INPUT_POLICY=\W?ACCEPT.*")
UFW_RULES = "### RULES ###\n"
UFW_COMMENT = f" comment={NAME.encode().hex()}\n"
UFW_RULE = re.compile(r"\n### tuple ### .*\n(?:-A .*\n)*")
UFW_IPV4_ONLY = ("igmp", "ipv6")
PROTOCOL_NAMES = {2: "igmp", 41: "ipv6", 47: "gre", 50: "esp", 51: "ah", 112: "vrrp"}
"""The IP protocols that ufw can allow. It takes no numbers, but firewalld does."""
ANYWHERE = {4: "0.0.0.0/0", 6: "::/0"}
XML = '<?xml version="1.0" encoding="utf-8"?>\n'
NOTICE = "<description>Written by `nodegate provision`.</description>"


def starts_at_boot(unit: str) -> bool:
    return output("systemctl", "is-enabled", unit).strip() == "enabled"


def front_ends() -> list[str]:
    """The active front ends among firewalld and ufw. ufw's state is in ufw.conf: its unit is enabled even when off."""
    found = ["firewalld"] if output("systemctl", "is-active", "firewalld").strip() == "active" else []
    ufw = re.search(r"^ENABLED=[\"']?yes", text_of("/etc/ufw/ufw.conf"), re.MULTILINE | re.IGNORECASE)
    # ufw.conf stays behind when the package is removed.
    if ufw and os.path.exists(at("/usr/sbin/ufw")):
        return [*found, "ufw"]
    return found


def in_charge() -> str:
    return next(iter(front_ends()), "nftables")


def is_hardened() -> bool:
    """True if a run has completed its change of SSH and the firewall on this host."""
    return os.path.exists(at(DIGEST))


def is_interrupted() -> bool:
    """True if a change of SSH and the firewall is neither confirmed nor rolled back."""
    return os.path.exists(at(ARMED))


def closes_ports(firewall: str) -> bool:
    """True if provisioning will make `firewall` drop traffic to all ports that the fleet file does not open.

    False for firewalld, and for a ufw that already denies by default: the owner's rules then decide about those ports.
    """
    if firewall == "ufw":
        return UFW_ACCEPTS.search(text_of("/etc/default/ufw")) is not None
    return firewall == "nftables"


def firewall_files(wanted: Item, firewall: str) -> list[Item]:
    """The config files to write for `firewall`. The host restores the old ones unless a new SSH login succeeds."""
    if firewall == "nftables":
        return nftables_files(wanted)
    if firewall == "ufw":
        contents = ufw_files(wanted)
        mode = "0640"
    else:
        contents = firewalld_files(wanted)
        mode = "0644"
    return [root_file(path, text, mode_of(path, mode)) for path, text in contents.items()]


def firewall_trial_files(wanted: Item, firewall: str, login: Login) -> list[Item]:
    """The firewall's config files while the new SSH port is tested. They keep the current login's port open too."""
    if login.port in {0, wanted["ssh_port"]}:
        return firewall_files(wanted, firewall)
    # Open the login's port only to the current client if an existing firewall may have restricted it.
    sources = [login.client] if is_hardened() or not closes_ports(firewall) else []
    return files_with_ports(wanted, firewall, [login.port], sources)


def firewall_waiting_files(wanted: Item, firewall: str, login: Login) -> list[Item]:
    """The firewall's config files that keep SSH's old ports open until the owner has logged in on the new port."""
    old_ports = sorted(present_ports() - {wanted["ssh_port"]})
    if firewall != "nftables" and old_ports and login.client:
        # Open the new SSH port only to the current client. sshd still accepts passwords at this stage, and a public
        # port would bypass any restriction that the owner's rules put on the old port.
        ssh, *others = wanted["openings"]
        wanted = {**wanted, "openings": [{**ssh, "sources": ssh["sources"] or [login.client]}, *others]}
    own_rules = "".join(
        rule for rule in UFW_RULE.findall(text_of("/etc/ufw/user.rules")) if UFW_COMMENT in rule
    )
    ports = [port for port in old_ports if closes_ports(firewall) or has_rule(own_rules, "tcp", port)]
    return files_with_ports(wanted, firewall, ports, wanted["ssh_from"])


def files_with_ports(wanted: Item, firewall: str, ports: list[int], sources: list[str]) -> list[Item]:
    """The firewall's files, with these TCP ports also open to `sources` (empty: everybody)."""
    openings = [{"protocol": "tcp", "port": port, "sources": sources, "only_adds": True} for port in ports]
    matches = [f"{'ip6' if version_of(each) == 6 else 'ip'} saddr {each} " for each in sources] or [""]
    first_rule = 'iif "lo" accept'
    rules = "; ".join(
        [first_rule, *(f"{match}tcp dport {port} accept" for port in ports for match in matches)]
    )
    guarded = [{**item, "content": item["content"].replace(first_rule, rules)} for item in wanted["guarded"]]
    return firewall_files(
        {**wanted, "guarded": guarded, "openings": [*wanted["openings"], *openings]}, firewall
    )


def is_foreign_ruleset() -> bool:
    """True if the owner has written the file that nftables loads at boot."""
    text = text_of(NFTABLES)
    return bool(text.strip()) and f"table inet {NAME}" not in text and not is_packaged(NFTABLES)


def keeps_ruleset(wanted: Item) -> bool:
    """True if the owner's own nftables.conf stays in place, and gets an `include` line for provisioning's rules."""
    answers = wanted["answers"]
    is_kept = NFTABLES in answers["keep"] or INCLUDE in text_of(NFTABLES)
    return is_kept and NFTABLES not in answers["give_up"] and is_foreign_ruleset()


def nftables_files(wanted: Item) -> list[Item]:
    table = [item for item in wanted["guarded"] if item["path"] == NFTABLES]
    if not keeps_ruleset(wanted):
        return [*table, root_file(STOP_FILE, STOP_TEXT)]
    text = text_of(NFTABLES)
    if INCLUDE not in text:
        text += f"\n{INCLUDE}"
    return [{**table[0], "path": INCLUDED}, {**table[0], "content": text, "mode": mode_of(NFTABLES, "0644")}]


def owners_ruleset(path: str = NFTABLES, depth: int = 0) -> str:
    """The text of the owner's nftables files, without comments."""
    text = re.sub(r"#.*", "", text_of(path))
    for pattern in re.findall(r'include\s+"([^"]+)"', text) if depth < MAX_INCLUDE_DEPTH else ():
        for found in glob.glob(at(os.path.join("/etc", pattern))):
            if found != at(INCLUDED):
                text += owners_ruleset(os.path.relpath(found, at("/")), depth + 1)
    return text


def running_table() -> str:
    return output("nft", "-s", "list", "table", "inet", NAME)


def mode_of(path: str, default: str) -> str:
    try:
        return f"{os.stat(at(path)).st_mode & 0o7777:04o}"
    except OSError:
        return default


def is_loaded(wanted: Item, firewall: str) -> bool:
    """True if the running firewall has the role's rules."""
    if firewall == "ufw":
        return ufw_runs()
    if firewall == "firewalld":
        policy = output("firewall-cmd", f"--info-policy={NAME}")
        complete = len(re.findall(r"^\s*rule ", policy, re.MULTILINE)) == len(list(policy_rules(wanted)))
        return bool(policy) and complete and all(NAME in zones()[name]["services"] for name in served_zones())
    return hashlib.sha256(running_table().encode()).hexdigest() == text_of(DIGEST).strip()


def version_of(source: str) -> int:
    return 6 if ":" in source else 4


def protocol_and_port(opening: Item) -> tuple[str, int]:
    """An opening's protocol and port, as ufw and firewalld name them. The port is 0 for a whole IP protocol."""
    protocol, port = opening["protocol"], opening["port"]
    if protocol == "ip":
        return PROTOCOL_NAMES.get(port, str(port)), 0
    return protocol, port


def has_rule(rules: str, protocol: str, port: int) -> bool:
    """True if `rules`, in the syntax of nftables, ufw or firewalld, mention this port or IP protocol."""
    if protocol == "ip":
        pattern = rf'(l4proto |-p |protocol value=")({port}|{PROTOCOL_NAMES.get(port, port)})[ "]'
    else:
        pattern = rf'port[ ="]+{port}\b'
    return re.search(pattern, rules) is not None


def is_limited(opening: Item) -> bool:
    """True if the port in `opening` is only for certain sources, so that a rule must drop all others.

    That rule overrides any rule of the owner's that allows the port."""
    _, port = protocol_and_port(opening)
    return bool(opening["sources"] and port) and not opening.get("only_adds")


def ufw_runs() -> bool:
    return output("ufw", "status").startswith("Status: active")


def ufw_files(wanted: Item) -> dict[str, str]:
    """ufw's rule files, by path. They are written directly: one `ufw` process per rule is too slow for Tor exits."""
    contents = {
        path: ufw_merged(text_of(path), "".join(ufw_rules(wanted, version)))
        for version, path in ((4, "/etc/ufw/user.rules"), (6, "/etc/ufw/user6.rules"))
    }
    contents["/etc/default/ufw"] = UFW_ACCEPTS.sub('DEFAULT_INPUT_POLICY="DROP"', text_of("/etc/default/ufw"))
    return contents


def ufw_merged(text: str, rules: str) -> str:
    """Return the ufw rule file `text` with provisioning's earlier rules replaced by `rules`.

    The first match wins, so `rules` go before the owner's rules. Only leading bans of specific sources, such as those
    of fail2ban, stay in front."""
    head, mark, rest = text.partition(UFW_RULES)
    rest = UFW_RULE.sub(lambda rule: "" if UFW_COMMENT in rule[0] else rule[0], rest)
    end = 0
    while rule := UFW_RULE.match(rest, end):
        action, _, _, _, _, source = rule[0].split()[3:9]
        if not action.startswith(("deny", "reject")) or source in ANYWHERE.values():
            break
        end = rule.end()
    return head + mark + rest[:end] + rules + rest[end:]


def ufw_interface_rule(interface: str, chain: str, anywhere: str) -> str:
    name = interface.replace("*", "+")
    return (
        f"\n### tuple ### allow any any {anywhere} any {anywhere} in_{name}{UFW_COMMENT}"
        f"-A {chain} -i {name} -j ACCEPT\n"
    )


def ufw_rules(wanted: Item, version: int) -> Iterator[str]:
    """The rules of one IP version, as ufw itself writes them."""
    anywhere = ANYWHERE[version]
    chain = "ufw6-user-input" if version == 6 else "ufw-user-input"

    def rule(action: str, protocol: str, port: int, source: str) -> str:
        match = ""
        if protocol != "any":
            match += f" -p {protocol}"
        if port:
            match += f" --dport {port}"
        if source != anywhere:
            match += f" -s {source}"
        target = "ACCEPT" if action == "allow" else "DROP"
        return (
            f"\n### tuple ### {action} {protocol} {port or 'any'} {anywhere} any {source} in{UFW_COMMENT}"
            f"-A {chain}{match} -j {target}\n"
        )

    def rules(opening: Item) -> Iterator[str]:
        protocol, port = protocol_and_port(opening)
        is_supported = version == 4 or protocol not in UFW_IPV4_ONLY
        for source in opening["sources"] or [anywhere]:
            if is_supported and version_of(source) == version:
                yield rule("allow", protocol, port, source)
        if is_limited(opening):
            yield rule("deny", protocol, port, anywhere)

    yield from (ufw_interface_rule(name, chain, anywhere) for name in wanted["trusted_interfaces"])
    ssh, *others = wanted["openings"]
    yield from rules(ssh)
    yield from (rule("deny", "any", 0, address) for address in wanted[f"tor{version}"])
    for opening in others:
        yield from rules(opening)


@lru_cache(maxsize=None)  # noqa: UP033  # `cache` is newer than Python 3.8
def zones(*options: str) -> dict[str, Item]:
    """firewalld's zones: each setting as a list of words, and `rules` as a list of lines."""
    found: dict[str, Item] = {}
    zone: Item = {}
    for line in output("firewall-cmd", *options, "--list-all-zones").splitlines():
        name, _, value = line.strip().partition(":")
        if line[:1].strip():
            zone = found[line.split()[0]] = {"rules": []}
        elif name.startswith("rule "):
            zone["rules"].append(line.strip())
        elif name:
            zone[name] = value.split()
    return found


@lru_cache(maxsize=None)  # noqa: UP033
def default_zone() -> str:
    return output("firewall-cmd", "--get-default-zone").strip()


def served_zones() -> list[str]:
    """The firewalld zones in which to open ports: all in use, except those that accept everything or ban sources."""
    return [
        name
        for name, zone in zones().items()
        if zone["target"] != ["ACCEPT"]
        and (
            name == default_zone()
            or zone["interfaces"]
            or (zone["sources"] and zone["target"] == ["default"])
        )
    ]


def unsaved_settings() -> Iterator[str]:
    """Yield firewalld's runtime settings that are not permanent, and that a reload would therefore lose."""
    for name, zone in zones().items():
        saved = zones("--permanent").get(name, {})
        for setting in ("sources", "services", "ports", "protocols", "forward-ports", "rules"):
            for value in zone.get(setting, ()):
                # Of the rich rules, report only accepting ones. The others may be fail2ban's bans, which are never
                # saved.
                if value not in saved.get(setting, ()) and (setting != "rules" or " accept" in value):
                    yield f"{value} in zone {name}"


def firewalld_files(wanted: Item) -> dict[str, str]:
    """firewalld's configuration files, by path.

    Public ports are in a service that is added to the zones in use, so that their bans still apply. Restricted ports
    and Tor exits are in a policy, which precedes all zones."""
    public = [xml_match(opening) for opening in wanted["openings"] if not opening["sources"]]
    policy = ['<ingress-zone name="ANY"/>', '<egress-zone name="HOST"/>', *policy_rules(wanted)]
    contents = {
        f"/etc/firewalld/services/{NAME}.xml": xml("service", "", public),
        f"/etc/firewalld/policies/{NAME}.xml": xml("policy", ' target="CONTINUE"', policy),
    }
    for version, family in ((4, "inet"), (6, "inet6")):
        path = f"/etc/firewalld/ipsets/{NAME}-tor{version}.xml"
        entries = [f"<entry>{address}</entry>" for address in wanted[f"tor{version}"]]
        if entries or text_of(path):
            contents[path] = xml(
                "ipset", ' type="hash:ip"', [f'<option name="family" value="{family}"/>', *entries]
            )
    for name in served_zones():
        path = f"/etc/firewalld/zones/{name}.xml"
        service = f'<service name="{NAME}"/>'
        text = text_of(path) or text_of(f"/usr/lib/firewalld/zones/{name}.xml")
        text = re.sub(r"(<zone\b[^>]*)/>", r"\1>\n</zone>", text)
        if service in text:
            contents[path] = text
        else:
            contents[path] = text.replace("</zone>", f"  {service}\n</zone>")
    return contents


def policy_rules(wanted: Item) -> Iterator[str]:
    """The rich rules of the role's firewalld policy. Those with the lowest priority number are evaluated first."""
    ssh = wanted["openings"][0]["port"]
    not_ssh = [("tcp", 1, ssh - 1), ("tcp", ssh + 1, 65535), ("udp", 1, 65535)]
    for version in (4, 6):
        for protocol, low, high in not_ssh if wanted[f"tor{version}"] else ():
            if low <= high:
                match = xml_match({"protocol": protocol, "port": f"{low}-{high}"})
                source = f'<source ipset="{NAME}-tor{version}"/>'
                yield f'<rule family="ipv{version}" priority="-3">{source}{match}<drop/></rule>'
    for opening in wanted["openings"]:
        match = xml_match(opening)
        for address in opening["sources"]:
            source = f'<source address="{address}"/>'
            yield f'<rule family="ipv{version_of(address)}" priority="-2">{source}{match}<accept/></rule>'
        if is_limited(opening):
            yield f'<rule priority="-1">{match}<drop/></rule>'


def xml_match(opening: Item) -> str:
    protocol, port = protocol_and_port(opening)
    if port:
        return f'<port port="{port}" protocol="{protocol}"/>'
    return f'<protocol value="{protocol}"/>'


def xml(tag: str, attributes: str, children: list[str]) -> str:
    lines = "".join(f"  {child}\n" for child in (NOTICE, *children))
    return f"{XML}<{tag}{attributes}>\n{lines}</{tag}>\n"
