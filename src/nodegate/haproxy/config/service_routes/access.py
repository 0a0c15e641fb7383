"""Who may use a route of services: by address and by password."""

from __future__ import annotations

from functools import cache
from hashlib import sha256
from importlib import resources

from nodegate.common.settings import FabioSettings
from nodegate.haproxy.config.language.conditions import cond, if_found, if_text, set_var
from nodegate.haproxy.config.language.syntax import Userlist, Words, words
from nodegate.haproxy.config.language.variables import Var
from nodegate.haproxy.config.paths import map_reference
from nodegate.haproxy.config.service_routes import maps
from nodegate.haproxy.config.service_routes.maps import Services, Users, treatment_of

SPEAKERS = 8
"""Addresses of X-Forwarded-For that an access rule looks at; with more of them the request is denied."""

APR1 = "$apr1$"
"""How passwords begin that HAProxy's lists of users cannot hold: Apache's own MD5, which `htpasswd` writes by default. A program in
Lua (`apr1.lua`) checks them."""


def auth_name(scheme: str) -> str:
    """The list of users of an authentication scheme."""
    return f"auth:{scheme}"


def userlists(services: Services) -> tuple[Userlist, ...]:
    """The users of each authentication scheme."""
    lists = []
    for scheme, users in services.users:
        held = [(user, secret) for user, secret in users if not secret.startswith(APR1)]
        lines = tuple(words("user", user, "password", secret) for user, secret in held)
        lists.append(Userlist(name=auth_name(scheme), lines=lines))
    return tuple(lists)


def has_program(users: Users) -> bool:
    """Whether any user's password needs the program in Lua."""
    return any(secret.startswith(APR1) for _, each in users for _, secret in each)


@cache
def program(users: Users) -> str:
    """The program, with the hashes of these users."""
    lines = [
        f"  [{_quoted(f'{scheme}/{user}')}] = {_quoted(secret)},"
        for scheme, each in users
        for user, secret in each
        if secret.startswith(APR1)
    ]
    source = resources.files("nodegate.haproxy.config.service_routes") / "apr1.lua"
    return "\n".join(["local USERS = {", *lines, "}", source.read_text(encoding="utf-8")])


def program_name(users: Users) -> str:
    """The name of the program's file, beside the configuration. It carries a digest, so that other users are another configuration."""
    return f"secret-apr1-{sha256(program(users).encode()).hexdigest()[:12]}.lua"


def _quoted(text: str) -> str:
    """`text` as Lua writes it, whatever is in it."""
    return '"' + "".join(f"\\{byte:03}" for byte in text.encode()) + '"'


def access_lines() -> tuple[Words, ...]:
    """By the address of the connection and each of X-Forwarded-For. What is no address is on no list: `allow`
    denies it."""
    rule = if_found(Var.ACCESS)
    lines = [
        set_var(Var.ACCESS, treatment_of("access"), *if_found(Var.HOW)),
        _denied("if", *if_text(Var.ACCESS, "closed")),
        _denied("if", *rule, *cond("req.hdr_cnt(x-forwarded-for)", "gt", SPEAKERS)),
        # HAProxy takes what stands in quotes for one value, commas and all: addresses could hide in there.
        _denied("if", *rule, *cond("req.fhdr(x-forwarded-for)", "-m", "sub", '"')),
    ]
    for number in range(SPEAKERS + 1):
        speaker = "src" if number == 0 else f"req.hdr_ip(x-forwarded-for,{number})"
        there = () if number == 0 else cond("req.hdr_cnt(x-forwarded-for)", "ge", number)
        listed = cond(
            f"var({Var.HOW}),concat(/,{Var.NETWORK}),map_str({map_reference(maps.ACCESS)})", "-m", "found"
        )
        lines += [
            words("http-request", f"unset-var({Var.NETWORK})", "if", *rule),
            set_var(Var.NETWORK, f"{speaker},map_ip({map_reference(maps.NETWORKS)})", *rule, *there),
            _denied("if", *if_text(Var.ACCESS, "allow"), *there, "!", *listed),
            _denied("if", *if_text(Var.ACCESS, "deny"), *there, *listed),
        ]
    return tuple(lines)


def _denied(*when: str) -> Words:
    answer = ("status", 403, "content-type", "text/plain", "string", "access denied")
    return words("http-request", "return", *answer, *when)


def authentication_lines(services: Services, fabio: FabioSettings) -> tuple[Words, ...]:
    """Basic authentication by the scheme that the treatment names; one that nobody knows lets nobody in."""
    others = {
        scheme: ("!", *cond(f"lua.nodegate_apr1({scheme})", "-m", "bool"))
        for scheme, users in services.users
        if has_program(((scheme, users),))
    }
    return (
        set_var(Var.AUTH, treatment_of("auth"), *if_found(Var.HOW)),
        *(
            words("http-request", "auth", "realm", scheme.realm or name, "if",
                  *if_text(Var.AUTH, name), "!", *cond(f"http_auth({auth_name(name)})"), *others.get(name, ()))
            for name, scheme in sorted(fabio.auth.items())
        ),
        words("http-request", "deny", "deny_status", 401, "if", *if_found(Var.AUTH),
              *(word for name in sorted(fabio.auth) for word in ("!", *if_text(Var.AUTH, name)))),
    )  # fmt: skip
