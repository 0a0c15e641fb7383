"""The node's process, found by its unit or its port, and what the kernel knows of it."""

from __future__ import annotations

import os
import pwd
import socket
from contextlib import ExitStack
from pathlib import Path

import pytest

from nodegate.host.doctor.gather import process
from nodegate.host.doctor.gather.base import Unknown
from support import until_sync
from support.hosts.fakehost import FakeHost


def test_a_named_unit_is_the_node_else_who_listens_else_a_usual_name(fake_host: FakeHost) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        fake_host.unit("mine.service", MainPID="41")
        fake_host.unit("geth.service", MainPID="42")
        fake_host.unit("hornet.service", MainPID="0")
        assert process.find({"unit": "mine", "node_port": port}) == {"pid": 41, "unit": "mine.service"}
        if os.geteuid() == 0:
            assert process.find({"node_port": port})["pid"] == os.getpid()
    assert process.find({"node_port": 1}) == {"pid": 42, "unit": "geth.service"}
    with pytest.raises(Unknown, match="unit hornet has no running process"):
        process.find({"unit": "hornet", "node_port": port})


def test_without_a_node_the_error_explains_how_to_name_its_unit(fake_host: FakeHost) -> None:
    root = "" if os.geteuid() == 0 else r" \(needs root to see who listens\)"
    with pytest.raises(Unknown, match=f"nobody known listens on port 1{root}; or name its unit"):
        process.find({"node_port": 1})


def test_a_process_is_reported_with_its_user_privileges_and_free_disk_space(fake_host: FakeHost) -> None:
    fake_host.unit(
        "mine.service",
        MainPID=str(os.getpid()),
        Restart="always",
        EnvironmentFiles="/etc/default/mine (ignore_errors=no)",
    )
    ask = {"unit": "mine.service", "node_port": 1}
    found = process.node(ask)
    assert (found["uid"], found["user"]) == (os.geteuid(), pwd.getpwuid(os.geteuid()).pw_name)
    assert bool(found["capabilities"]) == (os.geteuid() == 0)
    assert process.node_unit(ask) == {
        "unit": "mine.service",
        "restart": "always",
        "environment_files": ["/etc/default/mine"],
    }
    assert process.node_data(ask)["path"] == str(Path.cwd())
    assert process.node_data(ask)["free_bytes"] > 0
    fake_host.prints("systemd-analyze", "→ Overall exposure level for mine.service: 4.2 OK")
    assert process.node_exposure(ask) == 4.2
    fake_host.prints("systemd-analyze", "nothing")
    with pytest.raises(Unknown, match="no overall level"):
        process.node_exposure(ask)


def test_a_user_without_a_name_is_its_number_and_no_new_privileges_is_a_one(fake_host: FakeHost) -> None:
    fake_host.unit("mine.service", MainPID="41")
    fake_host.files["/proc/41/status"] = (
        "Name:\tjava\nUid:\t0\t4242424\t0\t0\nCapEff:\t0000000000000000\nNoNewPrivs:\t1\n"
    )
    assert process.node({"unit": "mine", "node_port": 1}) == {
        "pid": 41,
        "unit": "mine.service",
        "name": "java",
        "uid": 4242424,
        "user": "4242424",
        "capabilities": 0,
        "no_new_privileges": True,
    }


def test_the_service_of_a_process_is_the_innermost_of_its_control_group(fake_host: FakeHost) -> None:
    fake_host.files["/proc/41/cgroup"] = "0::/system.slice/docker.service/nested/iri.service/x\n"
    fake_host.files["/proc/42/cgroup"] = "0::/user.slice/session-1.scope\n"
    assert process._unit_of(41) == "iri.service"
    assert process._unit_of(42) is None


def test_connections_are_counted_by_what_they_wait_for(fake_host: FakeHost) -> None:
    with ExitStack() as stack:
        server = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        fake_host.unit("mine.service", MainPID=str(os.getpid()))
        ask = {"unit": "mine", "node_port": server.getsockname()[1]}
        clients = [stack.enter_context(socket.create_connection(server.getsockname())) for _ in range(3)]
        for _ in clients:
            stack.enter_context(server.accept()[0])
        clients[0].close()
        clients[1].sendall(b"never read")
        until_sync(lambda: process.node_sockets(ask)["close_wait"] == 1, what="one is left by its client")
        found = process.node_sockets(ask)
        assert (found["established"], found["unread"]) == (2, 1)
