"""A *linked volume* has the usual name of a replicated volume, and a symbolic link in place of its directory.

The engine follows the link at each start of a container, so Gary can change it while containers refer to the volume.
Docker neither removes nor prunes such a volume, unless the link's target does not exist. Functions block.

A volume with ``o: bind`` would not do: the engine cannot replace one while a stopped container refers to it, and keeps
its old mount while any container uses it.

The link of a closed name leads to an explanation that is too long for a file name. ``docker volume rm`` prints that
text. The runtime leaves linked volumes out of its listings, and replaces one when Gary creates a volume with its name.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

MARK: Final = "gary-replicated-volume"
"""The last part of each link's target begins with this."""


def target_of(path: str | Path) -> str:
    """Return the target of Gary's link at a volume's ``path``, or an empty string if there is none."""
    try:
        target = Path(path).readlink()
    except OSError:  # It is a directory, or the agent cannot see it and so has not linked it.
        return ""
    return str(target) if target.name.startswith(MARK) else ""


def closed_target(mark: str) -> str:
    """Return a target that cannot be mounted. It is too long for a file name, so Docker does not find it missing."""
    return (
        f"{mark}: Gary replicates this volume, so it can be used only on its home node, while the agent runs there. "
        "To find that node, run 'gary status'. If the application was removed, 'gary export-data' makes this an "
        "ordinary volume again, and 'gary volumes' lists its data as APP@ID, which --remove deletes"
    )


def point(link: Path, target: str | Path) -> None:
    """Create or change a symbolic link atomically. Raises ``OSError``, also if a directory has its name."""
    new = link.with_name(f".{MARK}")
    new.unlink(missing_ok=True)
    new.symlink_to(target)
    new.replace(link)


def make_ordinary(path: Path) -> None:
    """Replace Gary's link at a volume's ``path``, if it has one, with an empty directory. Raises ``OSError``."""
    if target_of(path):
        path.unlink()
        path.mkdir()
        path.chmod(0o755)
