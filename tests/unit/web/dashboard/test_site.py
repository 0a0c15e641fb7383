"""The pages once they are loaded. In a process of its own: NiceGUI is one per process."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

pytest.importorskip("nicegui", reason="the extra `dashboard` is not installed")

PROGRAM = """
import asyncio, json, sys
from pathlib import Path
sys.path.insert(0, sys.argv[1])
from support.daemon.daemon_double import DaemonDouble, a_verdict, an_iri
from support.daemon.planning import a_server
from nodegate.web.dashboard.auth import SESSION
from nodegate.web.dashboard.sessions import INTERNAL_PROOF
from nodegate.web.dashboard.mount import Dashboard
from nodegate.model.access import Role

async def main():
    daemon = DaemonDouble(directory=Path(sys.argv[2]))
    daemon.add(an_iri("a"), a_verdict("a"), a_server("a"))
    dashboard = Dashboard(daemon.context())
    sessions, now = dashboard._hub.sessions, dashboard._hub.now()
    viewer = sessions.begin(Role.VIEWER, INTERNAL_PROOF, now)
    from nicegui import Client
    from nodegate.web.dashboard import files, mount, site
    site.PRELOAD_TIMEOUT = 0.0  # the viewer comes before the files are ready
    mount.EARLY_LOAD_TIMEOUT = 60.0
    await dashboard.load_early(mount.EARLY_LOAD_MIN_NODES - 1)
    early = dashboard._loading is not None
    await dashboard.load_early(mount.EARLY_LOAD_MIN_NODES)
    loaded = dashboard._loading.done()
    app = await dashboard.load()
    preparing = [task for task in asyncio.all_tasks() if task.get_name() == "prepare the dashboard"]
    await files.preload(app, ["/ui/"], viewer)
    await asyncio.gather(*preparing)
    print(json.dumps({
        "files": [path for path, packed in app._cache if packed],
        "prepared": len(preparing),
        "loaded": [early, loaded],
        "pages": [client.request.scope[SESSION] == viewer for client in Client.instances.values()],
        "sessions": len(sessions._by_id),
    }))
    await dashboard.close()

asyncio.run(main())
"""


def test_files_are_made_ready_and_only_the_page_of_a_real_viewer_stays(tmp_path: Path) -> None:
    tests = Path(__file__).parents[3]
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, str(tests), str(tmp_path)],
        capture_output=True,
        text=True,
        timeout=120,
        check=True,
        cwd=tmp_path,
    )
    found = json.loads(done.stdout.splitlines()[-1])
    names = {path.rpartition("/")[2] for path in found["files"]}
    assert {"vue.esm-browser.prod.js", "quasar.umd.prod.js", "nicegui.js", "grid.js", "plot.js"} <= names
    assert not [path for path in found["files"] if "/esm/" in path]
    assert found["loaded"] == [False, True], "only for many nodes before anybody looks"
    assert (found["prepared"], found["pages"], found["sessions"]) == (1, [True], 1)
    assert "internal error" not in done.stderr
