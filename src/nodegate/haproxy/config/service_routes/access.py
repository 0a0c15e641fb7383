"""Access control for service routes: IP allowlists and denylists, and basic authentication."""

from __future__ import annotations

from functools import cache

from nodegate.haproxy.config.language.conditions import cond, if_equals, if_found, set_var
from nodegate.haproxy.config.language.lua import LuaProgram
from nodegate.haproxy.config.language.responses import TEXT, return_action
from nodegate.haproxy.config.language.syntax import Userlist, Words, words
from nodegate.haproxy.config.service_routes import maps
from nodegate.haproxy.config.service_routes.maps import Services, Users, treatment_of
from nodegate.haproxy.contract.paths import map_reference
from nodegate.haproxy.contract.variables import Var
from nodegate.settings.fabio import FabioSettings

MAX_FORWARDED_HOPS = 8
"""The most addresses in X-Forwarded-For that an access rule checks. A request with more is denied."""

APR1 = "$apr1$"
"""The prefix of Apache MD5 hashes, the default of `htpasswd`. Userlists cannot hold them, so `apr1.lua` checks them."""


def auth_name(scheme: str) -> str:
    return f"auth:{scheme}"


def userlists(services: Services) -> tuple[Userlist, ...]:
    lists = []
    for scheme, users in services.users:
        held = [(user, secret) for user, secret in users if not secret.startswith(APR1)]
        lines = tuple(words("user", user, "password", secret) for user, secret in held)
        lists.append(Userlist(name=auth_name(scheme), lines=lines))
    return tuple(lists)


def has_program(users: Users) -> bool:
    """Whether any user has an Apache MD5 password hash, which only the Lua program can verify."""
    return any(secret.startswith(APR1) for _, each in users for _, secret in each)


@cache
def program(users: Users) -> LuaProgram:
    """Return the Lua program that verifies Apache MD5 passwords. It includes the users' hashes, so a change of users
    reloads HAProxy."""
    lines = [
        f"  [{_quoted(f'{scheme}/{user}')}] = {_quoted(secret)},"
        for scheme, each in users
        for user, secret in each
        if secret.startswith(APR1)
    ]
    preamble = "\n".join(["local USERS = {", *lines, "}", ""])
    return LuaProgram("secret-apr1", ("config/service_routes/apr1.lua",), preamble)


def _quoted(text: str) -> str:
    return '"' + "".join(f"\\{byte:03}" for byte in text.encode()) + '"'


def access_lines() -> tuple[Words, ...]:
    """Return the rules that check the connection's address, and each one in X-Forwarded-For, against the route's
    allowlist or denylist. An invalid address is on no list, so an allowlist denies it."""
    rule = if_found(Var.ACCESS)
    lines = [
        set_var(Var.ACCESS, treatment_of("access"), *if_found(Var.TREATMENT)),
        _denied("if", *if_equals(Var.ACCESS, "closed")),
        _denied("if", *rule, *cond("req.hdr_cnt(x-forwarded-for)", "gt", MAX_FORWARDED_HOPS)),
        # HAProxy treats a quoted string as one value even if it has commas, so addresses could hide in it.
        _denied("if", *rule, *cond("req.fhdr(x-forwarded-for)", "-m", "sub", '"')),
    ]
    for number in range(MAX_FORWARDED_HOPS + 1):
        if number == 0:
            address = "src"
            present: Words = ()
        else:
            address = f"req.hdr_ip(x-forwarded-for,{number})"
            present = cond("req.hdr_cnt(x-forwarded-for)", "ge", number)
        listed = cond(
            f"var({Var.TREATMENT}),concat(/,{Var.NETWORK}),map_str({map_reference(maps.ACCESS)})",
            "-m",
            "found",
        )
        lines += [
            words("http-request", f"unset-var({Var.NETWORK})", "if", *rule),
            set_var(Var.NETWORK, f"{address},map_ip({map_reference(maps.NETWORKS)})", *rule, *present),
            _denied("if", *if_equals(Var.ACCESS, "allow"), *present, "!", *listed),
            _denied("if", *if_equals(Var.ACCESS, "deny"), *present, *listed),
        ]
    return tuple(lines)


def _denied(*when: str) -> Words:
    return words("http-request", *return_action(403, {}, TEXT, "string", "access denied"), *when)


def authentication_lines(services: Services, fabio: FabioSettings) -> tuple[Words, ...]:
    """Return the rules that require basic authentication for routes with the option `auth=NAME`. NAME selects a list of
    users in the setting `fabio.auth`; if there is no such list, everyone is denied."""
    others = {
        scheme: ("!", *cond(f"lua.nodegate_apr1({scheme})", "-m", "bool"))
        for scheme, users in services.users
        if has_program(((scheme, users),))
    }
    return (
        set_var(Var.AUTH, treatment_of("auth"), *if_found(Var.TREATMENT)),
        *(
            words(
                "http-request",
                "auth",
                "realm",
                scheme.realm or name,
                "if",
                *if_equals(Var.AUTH, name),
                "!",
                *cond(f"http_auth({auth_name(name)})"),
                *others.get(name, ()),
            )
            for name, scheme in sorted(fabio.auth.items())
        ),
        words(
            "http-request",
            "deny",
            "deny_status",
            401,
            "if",
            *if_found(Var.AUTH),
            *(word for name in sorted(fabio.auth) for word in ("!", *if_equals(Var.AUTH, name))),
        ),
    )
