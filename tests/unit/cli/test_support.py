"""`nodegate support` for somebody who may not look into the gateway's state directory."""

from __future__ import annotations

import json
import os
import tarfile
import tempfile
from pathlib import Path

import pytest

from support.daemon.daemon_double import Command


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root, to be another user than the directory's")
def test_a_closed_state_directory_is_left_out_and_the_bundle_says_so(command: Command) -> None:
    with tempfile.TemporaryDirectory() as place:  # tmp_path lies below directories that are root's alone
        folder = Path(place)
        folder.chmod(0o777)
        (folder / "above/state/keys").mkdir(parents=True)
        (folder / "above/state/access.log").write_text("a line\n")

        def left_out(name: str, state: Path) -> dict[str, str]:
            options = (
                "--state",
                str(state),
                "--output",
                str(folder / f"{name}.tar.gz"),
                "--no-doctor",
                "--json",
            )
            done = command("support", *options)
            assert done.code == 0, done.err
            return {entry["name"]: entry["why"] for entry in json.loads(done.out)["left_out"]}

        assert "state" not in left_out("root", folder / "above/state")
        for closed in ("above/state", "above"):
            (folder / closed).chmod(0o700)
            os.seteuid(65534)
            try:
                assert "state" in left_out(closed.replace("/", "-"), folder / "above/state")
            finally:
                os.seteuid(0)


def test_no_secret_that_settings_files_or_the_environment_hold_is_in_the_bundle(
    command: Command, state: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    places = {"kept": tmp_path / "node.key", "hook": tmp_path / "hook.url", "stored": state / "keys" / "node"}
    places["stored"].parent.mkdir()
    for name, place in places.items():
        place.write_text(f"secret-{name}-5150\n")
    monkeypatch.setenv("NODEGATE_ODD_TOKEN", "secret-environment-5150")
    config = tmp_path / "nodegate.toml"
    config.write_text(f"""
[[nodes]]
kind = "evm"
url = "http://192.0.2.1/{{key}}"
key = "file:{places["kept"]}"
[[nodes]]
kind = "evm"
url = "http://192.0.2.2/{{key}}"
key = "secret-typed-5150"
[alerts.channels.hook]
kind = "webhook"
url_file = "hook.url"
""")
    names = [*places, "environment", "typed"]
    log = [*(f"secret-{name}-5150" for name in names), (state / "token").read_text().strip()]
    (state / "odd.log").write_text(f"{' '.join(log)} and the rest\n")

    def bundle(*options: str) -> str:
        file = tmp_path / f"{len(list(tmp_path.iterdir()))}.tar.gz"
        done = command("support", "--no-doctor", "-f", str(file), *options)
        assert done.code == 0, done.err
        assert f"{file}: look through it before you send it" in done.out
        with tarfile.open(file) as archive:
            files = [archive.extractfile(member) for member in archive]
            return "\n".join(each.read().decode() for each in files if each is not None)

    text = bundle("-c", str(config))
    assert [secret for secret in log if secret in text] == []
    assert "and the rest" in text
    assert '"state": "ok"' in text.replace('":"', '": "')  # the daemon's own documents
    config.write_text(
        "[nodes\n"
    )  # what it names is not known, but what the names say and the state directory holds is
    text = bundle("-c", str(config))
    assert [name for name in ("stored", "environment") if f"secret-{name}-5150" in text] == []


def test_an_explicitly_named_daemon_that_does_not_respond_is_an_error(
    command: Command, tmp_path: Path
) -> None:
    file = tmp_path / "bundle.tar.gz"
    assert command("support", "--no-doctor", "-f", str(file), "--admin", "http://192.0.2.1:9780").code == 3
    assert not file.exists()
    done = command("support", "--no-doctor", "-f", str(file))
    assert (done.code, "without the daemon's documents" in done.err) == (0, True)
