"""The program for passwords that HAProxy's own lists cannot hold."""

from __future__ import annotations

from pathlib import Path

from nodegate.haproxy.config.build import build
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.syntax import to_text
from nodegate.haproxy.config.service_routes import access
from nodegate.haproxy.config.service_routes.maps import services_of
from nodegate.haproxy.contract.paths import Paths
from nodegate.settings.sections import Settings

APR1 = "$apr1$TqI9WECO$LHZB2DqRlk9nObiB6vJG9."
MIXED = (("staff", (("anna", "$6$a$b"), ('o"]]=', APR1))),)


def test_only_these_users_are_in_it_and_nothing_in_a_name_is_code() -> None:
    text = access.program(MIXED).source
    assert text.startswith('local USERS = {\n  ["\\115\\116')
    assert text.partition("}")[0].count("\n") == 2
    assert 'o"]]=' not in text
    assert access.program(MIXED).file_name != access.program((("staff", (("anna", APR1),)),)).file_name


def test_it_is_loaded_only_where_there_are_such_passwords(tmp_path: Path) -> None:
    def config(secret: str) -> str:
        services = services_of((), Settings(), (("staff", (("anna", secret),)),))
        return to_text(build(GatewaySpec(Settings(), (), {}, Paths(directory=tmp_path), services=services)))

    assert "secret-apr1-" not in config("$6$a$b")
    assert "user anna password" in config("$6$a$b")
    assert "secret-apr1-" in config(APR1)
    assert APR1 not in config(APR1)
