"""`nodegate-repair ENVIRONMENT`: moves nodegate's virtual environment to the system's new Python.

`nodegate install` copies this file to /usr/local/sbin. It runs when nodegate cannot be imported, so it uses only the
standard library. Packages that were compiled for the old Python are downloaded again. All others are copied, which
keeps nodegate itself, its extras and its plug-ins.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import venv
from collections.abc import Sequence
from importlib.metadata import Distribution, distributions
from pathlib import Path

UNIT = Path("/etc/systemd/system/nodegate.service")
ORIGIN_FILE = "copied-from"
FAILURES = (OSError, subprocess.CalledProcessError)


def main() -> int:
    parser = argparse.ArgumentParser(description="Move nodegate to the system's new Python.")
    parser.add_argument("environment", type=Path, help="its virtual environment, such as /opt/nodegate")
    environment = parser.parse_args().environment.absolute()
    os.umask(0o022)  # the services must be able to read the result
    os.chdir("/")
    if not _try_repair(environment):
        return 1
    program = environment / "bin/nodegate"
    if os.geteuid() != 0 or not UNIT.is_file() or f"ExecStart={program} " not in UNIT.read_text():
        return 0
    code = subprocess.run([program, "install"], check=False).returncode
    if original := _original_of(environment):
        # Also repair the uv or pipx installation. The services do not use it, so a failure is ignored.
        _try_repair(original)
    return code


def _try_repair(environment: Path) -> bool:
    try:
        _repair(environment)
    except FAILURES as error:
        reason = error if isinstance(error, OSError) else "see the messages above"
        print(f"{environment} is not repaired: {reason}. Fix that, and repeat this command.", file=sys.stderr)
        return False
    return True


def _repair(environment: Path) -> None:
    """Rebuild the virtual environment if nodegate does not run in it. Root does this as the environment's owner."""
    if not (environment / "pyvenv.cfg").is_file() or not _package_folders(environment):
        raise FileNotFoundError("it is not a virtual environment with nodegate")
    if os.geteuid() == 0 and environment.stat().st_uid != 0:
        with tempfile.TemporaryDirectory() as trial:  # installs python3-venv if needed, which requires root
            _create_installer(Path(trial))
        _run("runuser", "-u", environment.owner(), "--", sys.executable, "-I", __file__, environment)
        return
    if not _works(environment):
        print(f"rebuilding {environment}", file=sys.stderr)
        _rebuild(environment)
        _check(environment)
    print(f"{environment} works", file=sys.stderr)


def _rebuild(environment: Path) -> None:
    """Rebuild the virtual environment for the new Python.

    The packages are prepared in a temporary environment, and moved into place only if nodegate can be imported there.
    """
    folders = _package_folders(environment)
    target = _site_packages(environment)
    if target in folders:
        _link_python(environment)
        return
    former = max(folders, key=lambda folder: folder.stat().st_mtime)
    work = environment / ".repair"
    shutil.rmtree(work, ignore_errors=True)
    work.mkdir()
    try:
        draft = work / "draft"
        _builder(environment).create(draft)
        packages = _site_packages(draft)
        bytecode = shutil.ignore_patterns("__pycache__")
        shutil.copytree(former, packages, symlinks=True, ignore=bytecode, dirs_exist_ok=True)
        _replace_compiled(draft, work / "pip")
        _check(draft)
        _link_python(environment)
        if any(target.iterdir()):  # left by an attempt at a manual repair
            target.rename(target.with_name(f"{target.name}.kept-{os.getpid()}"))
        packages.rename(target)
        shutil.rmtree(former, ignore_errors=True)
    finally:
        shutil.rmtree(work, ignore_errors=True)


def _replace_compiled(draft: Path, installer: Path) -> None:
    """Reinstall the compiled packages in the virtual environment `draft` for the new Python.

    Dependencies that only the new Python needs are added. pip runs from a helper environment created at `installer`."""
    packages = list(distributions(path=[str(_site_packages(draft))]))
    compiled = [package.name for package in packages if is_compiled(package)]
    if not compiled:
        return
    same = requirements(packages, "==")
    newer = requirements(packages, ">=")
    _create_installer(installer)
    pip: list[str | Path] = [installer / "bin/python", "-I", "-m", "pip", "--python", draft / "bin/python"]
    pip += ["--quiet", "--disable-pip-version-check"]
    _run(*pip, "uninstall", "--yes", *compiled)
    try:
        _run(*pip, "install", *same)
    except subprocess.CalledProcessError:
        print("the same versions cannot be installed; trying newer ones", file=sys.stderr)
        _run(*pip, "install", "--prefer-binary", *newer)


def is_compiled(package: Distribution) -> bool:
    """Whether the package was built for one version of Python."""
    tags = re.findall(r"^Tag: (\S+)", package.read_text("WHEEL") or "", re.MULTILINE)
    return bool(tags) and not any(tag.startswith("py") or "-abi3-" in tag for tag in tags)


def requirements(packages: Sequence[Distribution], operator: str) -> list[str]:
    """The pip requirements for reinstalling `packages`, with versions compared by `operator`.

    nodegate and packages from a URL are never requested by name: an index may have an unrelated package of that
    name."""
    found = []
    for package in packages:
        origin = package.read_text("direct_url.json")
        if package.name == "nodegate":
            found += [each for each in package.requires or () if "extra ==" not in each]
        elif origin is None:
            found.append(f"{package.name}{operator}{package.version}")
        elif is_compiled(package):
            found.append(f"{package.name} @ {_url(origin)}")
    return found


def _url(direct_url: str) -> str:
    origin = json.loads(direct_url)
    url: str = origin["url"]
    if repository := origin.get("vcs_info"):
        url = f"{repository['vcs']}+{url}@{repository['commit_id']}"
    if folder := origin.get("subdirectory"):
        url += f"#subdirectory={folder}"
    return url


def _create_installer(folder: Path) -> None:
    """Create a virtual environment with pip. Debian ships pip separately, so root installs or upgrades it if needed."""
    command = (sys.executable, "-I", "-m", "venv", "--clear", folder)
    if subprocess.run(command, capture_output=True, check=False).returncode == 0:
        return
    if os.geteuid() == 0 and shutil.which("apt-get"):
        subprocess.run(["apt-get", "--quiet", "update"], check=False)
        _run("apt-get", "--quiet", "--yes", "--no-remove", "install", "python3-venv", "python3-pip-whl")
    _run(*command)


def _link_python(environment: Path) -> None:
    """Point every `bin/python*` link to the new interpreter. Scripts and certbot's hook may use the old names."""
    for path in list(environment.glob("bin/python*")):
        if re.fullmatch(r"python[\d.]*", path.name):
            path.unlink()
            path.symlink_to(Path(sys.executable).resolve())
    _builder(environment).create(environment)


def _builder(environment: Path) -> venv.EnvBuilder:
    uses_system = "include-system-site-packages = true" in (environment / "pyvenv.cfg").read_text()
    return venv.EnvBuilder(symlinks=True, upgrade=True, system_site_packages=uses_system)


def _original_of(environment: Path) -> Path | None:
    """The uv or pipx environment from which `nodegate install` copied `environment`; None if there is none any more."""
    try:
        _, line = (environment / ORIGIN_FILE).read_text().splitlines()
        (program,) = map(Path, shlex.split(line))
    except (OSError, ValueError):
        return None
    return program.parents[1] if program.exists() else None


def _package_folders(environment: Path) -> list[Path]:
    return [path.parent for path in environment.glob("lib/python*/site-packages/nodegate-*.dist-info")]


def _site_packages(environment: Path) -> Path:
    return Path(sysconfig.get_path("purelib", "venv", {"base": str(environment)}))


def _works(environment: Path) -> bool:
    try:
        _check(environment, quiet=True)
    except FAILURES:
        return False
    return True


def _check(environment: Path, *, quiet: bool = False) -> None:
    python = environment / "bin/python"
    subprocess.run([python, "-I", "-c", "import nodegate.daemon.wiring"], capture_output=quiet, check=True)


def _run(*command: str | Path) -> None:
    subprocess.run(command, stdin=subprocess.DEVNULL, check=True)


if __name__ == "__main__":
    sys.exit(main())
