"""The path that leads from the clients' listener to the registration page."""

from __future__ import annotations

import pytest

from nodegate.haproxy.config.frontend import acme
from nodegate.haproxy.config.frontend.registration import BACKEND, backends, frontend_lines, matches
from nodegate.haproxy.protocol.reports import parse_servers
from nodegate.settings.sections import Settings


def portal(**table: object) -> Settings:
    return Settings.model_validate({"portal": {"public_url": "http://x.example", **table}})


@pytest.mark.parametrize("table", [{}, {"listen": "127.0.0.1:9790"}])
def test_without_a_path_haproxy_knows_nothing_of_it(table: dict[str, object]) -> None:
    settings = portal(**table)
    assert (tuple(frontend_lines(settings)), backends(settings)) == ((), ())


@pytest.mark.parametrize(
    ("listen", "place"),
    [("127.0.0.1:9790", "127.0.0.1:9790"), ("*:9790", "127.0.0.1:9790"), ("[::]:9790", "[::1]:9790")],
)
def test_the_path_and_all_below_it_lead_to_the_page_and_nothing_that_only_begins_so(
    listen: str, place: str
) -> None:
    settings = portal(listen=listen, path="/join")
    assert " ".join(matches(settings)) == "{ path /join } or { path_beg /join/ }"
    [backend] = backends(settings)
    assert place in backend.lines[-1]
    # No line of `server`: those of a backend are nodes, which come and go.
    assert {line[0] for line in backend.lines} == {"timeout", "retries", "server-template"}


def test_the_log_has_no_form_of_the_page() -> None:
    settings = portal(listen="127.0.0.1:9790", path="/join")
    bodies = settings.model_copy(update={"gateway": settings.gateway.model_copy(update={"log_bodies": 100})})
    assert "unset-var(txn.body)" not in {line[1] for line in frontend_lines(settings)}
    assert "unset-var(txn.body)" in {line[1] for line in frontend_lines(bodies)}


@pytest.mark.parametrize("backend", [BACKEND, acme.BACKEND])
def test_nodegates_own_servers_are_not_nodes_for_the_planner(backend: str) -> None:
    states = (
        "1\n# be_id be_name srv_id srv_name srv_addr srv_op_state srv_admin_state srv_uweight srv_iweight "
        "srv_time_since_last_change srv_check_status srv_check_result srv_check_health srv_check_state "
        "srv_agent_state bk_f_forced_id srv_f_forced_id srv_fqdn srv_port srvrecord srv_use_ssl srv_check_port "
        "srv_check_addr srv_agent_addr srv_agent_port\n"
        f"3 {backend} 1 page1 127.0.0.1 2 0 1 1 5 1 0 2 0 0 0 0 - 9790 - 0 0 - - 0\n"
        "4 pool_main 1 n1 192.0.2.1 2 0 1 1 5 1 0 2 0 0 0 0 - 14265 - 0 0 - - 0\n"
    )
    stat = (
        "# pxname,svname,type,scur,slim,stot,econ,eresp,wredis,bck,cookie,\n"
        f"{backend},page1,2,0,100,7,0,0,0,0,,\npool_main,n1,2,0,100,7,0,0,0,0,plain,\n"
    )
    assert list(parse_servers(states, stat).servers) == [("pool_main", "n1")]
