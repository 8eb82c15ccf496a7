"""The package gives the agent's socket only to users whom an admin has chosen.

Its scripts run in a mount namespace with an ``/etc`` of their own.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import pytest

pytestmark = pytest.mark.skipif(
    os.geteuid() != 0 or not shutil.which("deb-systemd-helper"), reason="needs root and Debian's tools"
)

SCRIPTS = Path(__file__).parents[2] / "gary/packaging/debian"
INSTALL, UPGRADE = f"sh {SCRIPTS}/postinst configure ''", f"sh {SCRIPTS}/postinst configure 0.14.0"
OLD_INSTALL = "groupadd --system --force gary"
_ISOLATE = """
mount --bind etc /etc
for directory in /run /var/lib /var/log; do mount -t tmpfs empty $directory; done
printf '[Service]\\nExecStart=/bin/true\\n' > /etc/systemd/system/gary.service
"""
_LIST_ALLOWED = rf"""
group=$(find {SCRIPTS} /etc/systemd -name '*.conf' -exec sed -n 's/.*GARY_SOCKET_GROUP=//p' {{}} + | tail -n 1)
getent group "$group" >&2
for user in $(cut -d: -f1 /etc/passwd); do
    if id -nG "$user" | tr ' ' '\n' | grep -qx "$group"; then echo "$user"; fi
done
"""


def allowed_after(directory: Path, *commands: str) -> set[str]:
    """Run ``commands`` on a system that has only root, and return the users who are then in the socket's group."""
    (directory / "etc/systemd/system").mkdir(parents=True)
    (directory / "etc/passwd").write_text("root:x:0:0::/root:/bin/sh\n")
    (directory / "etc/group").write_text("root:x:0:\n")
    script = "\n".join((_ISOLATE, "{", *commands, "} >&2", _LIST_ALLOWED))
    environment = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "DPKG_MAINTSCRIPT_PACKAGE": "gary"}
    command = ["unshare", "--mount", "--propagation", "private", "sh", "-ec", script]
    ended = subprocess.run(command, cwd=directory, env=environment, stdout=subprocess.PIPE, text=True, check=True)
    return set(ended.stdout.split())


def test_an_installation_gives_nothing_to_a_user_named_gary_or_to_the_members_of_his_group(tmp_path: Path) -> None:
    assert allowed_after(tmp_path, "useradd -U gary", "useradd -U -G gary web", INSTALL, UPGRADE) == set()


@pytest.mark.long
def test_a_purge_removes_the_choice_of_the_group(tmp_path: Path) -> None:
    allowed_after(tmp_path, "useradd -U gary", INSTALL, f"sh {SCRIPTS}/postrm purge")
    assert not (tmp_path / "etc/systemd/system/gary.service.d").exists()


@pytest.mark.long
@pytest.mark.parametrize("before", ["", "useradd -U gary"])
def test_an_upgrade_keeps_only_the_users_whom_an_admin_has_added(tmp_path: Path, before: str) -> None:
    added = "useradd -U -G gary alice", "useradd -g gary robot", "useradd -U stranger"
    assert allowed_after(tmp_path, before, OLD_INSTALL, *added, UPGRADE) == {"alice", "robot"}
    assert ("gary-socket" in (tmp_path / "etc/group").read_text()) is bool(before)


@pytest.mark.long
def test_an_upgrade_does_not_bring_back_a_user_whom_an_admin_has_removed(tmp_path: Path) -> None:
    added = "useradd -U gary", "useradd -U -G gary alice", "usermod -aG gary gary"
    assert allowed_after(tmp_path, *added, UPGRADE, "gpasswd -d alice gary-socket", UPGRADE) == {"gary"}
