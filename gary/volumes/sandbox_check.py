"""Check that the sandbox works on this host by doing in it what a copy does.

A security policy can deny a capability that a process has, so only using it is a reliable check. The check writes only
to the sandbox's own memory, because data must be able to leave a host whose disk is full.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from gary.volumes import paths
from gary.volumes.errors import DataError
from gary.volumes.sandbox import TO_RECEIVE_SNAPSHOTS, TO_WRITE, Bind, Sandbox, error_text, package_of, require

_TRY_EACH: Final = """
while [ $# -gt 0 ]; do
    cause=$(sh -ec "$1" 2>&1 >/dev/null) || { printf %s "cannot $2: ${cause:-exit status $?}; $3"; break; }
    shift 3
done
"""
"""Takes a script, an action and a fix for each trial. They share one sandbox, because a deploy waits only a second."""
_USE_FILES: Final = """
mkdir /dev/check; cd /dev/check; echo data > file
chown 1:1 file; chmod 600 file
cat file; echo more >> file
chmod 2700 file; test -g file || { echo "chmod: cannot set the setgid bit" >&2; exit 1; }
"""
"""Devices and file capabilities are left out. Most data has neither, and root in LXC may be unable to make devices."""
_ADMINISTER: Final = "unshare -u chroot / true"
"""``btrfs receive`` needs a store, which the host may not have yet. This needs the same capabilities."""
_ALLOW: Final = "allow them for the agent only, in its systemd unit or the AppArmor or SELinux policy"


async def check_copying(*programs: str) -> None:
    """Check that ``programs`` run in the sandbox, and that it can read and write the files of other users.

    Raises ``DataError`` with the cause and a fix.
    """
    await _check(programs, TO_WRITE, _USE_FILES)


async def check_receiving(*programs: str) -> None:
    """Like ``check_copying``, and check that the sandbox can receive snapshots."""
    await _check(("btrfs", "zstd", "unshare", *programs), (*TO_WRITE, *TO_RECEIVE_SNAPSHOTS), _USE_FILES + _ADMINISTER)


async def replication_problems() -> tuple[str, ...]:
    """Check each package by itself, so that one deploy names all that are missing. Then try them in the sandbox."""
    problems = []
    for programs in (("btrfs", "mkfs.btrfs"), ("zstd",), ("rsync",), ("bwrap",)):
        try:
            require(programs)
        except DataError as error:
            problems.append(str(error))
    if problems:
        return tuple(dict.fromkeys(problems))
    try:
        await check_receiving("rsync")
    except DataError as error:
        return (str(error),)
    return ()


async def _check(programs: tuple[str, ...], capabilities: tuple[str, ...], script: str) -> None:
    require(programs)
    trials: list[str] = []
    for name in programs:
        trials += (f"{name} --version", f"run {name} in bubblewrap", f"install the package {package_of(name)}")
    trials += (script, "use root's capabilities in bubblewrap", _ALLOW)
    if "rsync" in programs:
        trials += ("rsync -aA /dev/check /dev/copy", "copy files with rsync in bubblewrap", "upgrade rsync and Gary")
    try:
        async with paths.in_thread(paths.opened(Path("/usr"))) as data:
            sandbox = Sandbox(programs, (Bind(data, "/data"),), capabilities=capabilities, has_proc="rsync" in programs)
            failure = await sandbox.run("sh", "-c", _TRY_EACH, "sh", *trials)
    except (DataError, OSError) as error:
        fix = "upgrade it, and allow the agent to create namespaces"
        raise DataError(f"cannot start bubblewrap: {error}; {fix}") from error
    if failure:
        raise DataError(error_text(failure.encode()))
