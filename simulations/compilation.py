"""Compile the simulator's most frequently executed modules with mypyc, for ``gary simulate --compiled``.

Plain Python is the default. The compiled build is cached for each state of the sources, produces the same traces, and
is up to 1.5 times as fast. It needs a C compiler and mypy, which the ``compiled`` extra installs.
"""

from __future__ import annotations

import hashlib
import os
import shutil
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, NoReturn

from gary.cli.terminal import print_stderr

PACKAGES: Final = ("crdt", "gary", "gossip", "simulations")
MODULES: Final = tuple(
    f"{package}/{module}.py"
    for package, modules in (
        ("gossip", "traffic transport"),
        ("gossip/membership", "antientropy digest directory dissemination effects local_health joiner layered_dict"),
        ("gossip/membership", "member member_table messages outbox rate_limit probe roll round_trips suspicion"),
        ("gossip/membership", "config swim view"),
        ("gary/core", "agent clock events gossip node containers/orphans nodes/cluster"),
        ("gary/core", "host/engines messaging/outbox messaging/rpc access/trust/ledger access/trust/state"),
        ("simulations", "clock cluster driver host network"),
    )
    for module in modules.split()
)
SETTINGS: Final = "[mypy]\nignore_missing_imports = True\nfollow_untyped_imports = True\n"
# Higher optimization levels make compiling 50% slower and do not speed up the simulation.
_FAST_BUILD_ENVIRONMENT: Final = {"MYPYC_OPT_LEVEL": "1", "MYPYC_DEBUG_LEVEL": "0"}


class CompilationFailed(Exception):
    """Compiling failed because a required tool is missing or does not work."""


def compiled(cache: Path) -> Path:
    """Return the directory of the compiled packages, building it if it is not cached. Raises ``CompilationFailed``."""
    source = Path(__file__).parents[1]
    target = cache / f"compiled-{_digest(source)}"
    if target.exists():
        return target
    print_stderr("compiling the simulator; this takes a few minutes and is cached")
    building = cache / f"building-{os.getpid()}"
    try:
        building.mkdir(parents=True)
        for package in PACKAGES:
            shutil.copytree(source / package, building / package, ignore=shutil.ignore_patterns("__pycache__"))
        (building / "mypy.ini").write_text(SETTINGS, encoding="utf-8")
        done = subprocess.run(
            [sys.executable, "-m", "mypyc", *MODULES],
            cwd=building,
            env={**os.environ, **_FAST_BUILD_ENVIRONMENT},
            capture_output=True,
            text=True,
            check=False,
        )
        if done.returncode != 0:
            last = "\n".join((done.stdout + done.stderr).splitlines()[-5:])
            raise CompilationFailed(
                f"cannot compile the simulator: {last}\nInstall a C compiler and the Python headers, and run in "
                "Gary's checkout: pip install '.[compiled]'"
            )
        shutil.rmtree(building / "build", ignore_errors=True)
        _move_into_place(building, target)
    except OSError as error:
        raise CompilationFailed(f"cannot compile the simulator in {cache}: {error}") from error
    finally:
        shutil.rmtree(building, ignore_errors=True)
    return target


def _move_into_place(building: Path, target: Path) -> None:
    """Move a finished build into place, unless another process has just done the same."""
    try:
        building.rename(target)
    except OSError:
        if not target.exists():
            raise


def default_cache(environment: Mapping[str, str]) -> Path:
    """Return the ``gary`` directory in the user's XDG cache directory."""
    return Path(environment.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "gary"


def exec_module(directory: Path, module: str, arguments: Sequence[str], environment: Mapping[str, str]) -> NoReturn:
    """Replace this process with ``python -m MODULE``, importing packages from ``directory`` first."""
    path = os.pathsep.join([str(directory), *filter(None, [environment.get("PYTHONPATH")])])
    # -P keeps packages in the working directory from shadowing the compiled ones.
    command = [sys.executable, "-P", "-m", module, *arguments]
    os.execve(command[0], command, {**environment, "PYTHONPATH": path})


def _digest(source: Path) -> str:
    """Return a hash of the Python version and all source files, used as the cache key."""
    digest = hashlib.sha256(sys.version.encode())
    for package in PACKAGES:
        for file in sorted(f for f in (source / package).rglob("*") if f.is_file() and f.parent.name != "__pycache__"):
            digest.update(str(file.relative_to(source)).encode())
            digest.update(file.read_bytes())
    return digest.hexdigest()[:16]
