"""Tests the Debian package from installation to removal, on a host without Docker."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from gary import __version__
from tests.installing.booted_hosts import BootedHost, booted_hosts
from tests.installing.debian import MASKED, cached_package

pytestmark = [pytest.mark.engine, pytest.mark.booted, pytest.mark.soak, pytest.mark.platform, pytest.mark.timeout(2400)]

SIZE_BYTES_MAX = 130_000_000
INSTALL = "apt-get install -y --no-install-recommends --allow-downgrades"
LATER = f"{__version__}.1"
SETTINGS = 'bind = "127.0.0.1:7946"\nruntimes = ["process"]\nnetwork_port = 0\n'
APPLICATION = """
name: hello
services:
  web:
    x-gary: {runtime: process}
    command: sh -c 'echo $$$$ >> /tmp/started; exec sleep 100000'
"""


@pytest.fixture(scope="module")
def debian(debian_12: Path) -> Iterator[BootedHost]:
    with booted_hosts([debian_12]) as ((host,), _):
        shutil.copy(cached_package(debian_12), host.root / "gary.deb")
        host.run("ip route delete default")
        yield host


def test_a_booted_host_cannot_change_the_machines_kernel(debian: BootedHost) -> None:
    own = "-path /proc/sys/net -o -path /sys/fs/cgroup -o -path '/sys/devices/virtual/block/loop*'"
    assert (
        debian.run(f"find /proc/sys /sys -ignore_readdir_race '(' {own} ')' -prune -o -type f -writable -print") == ""
    )
    assert debian.run("find /dev -type b ! -name 'loop*'") == ""
    for prefix in ("", "systemd-run --quiet --pipe"):
        capabilities = set(debian.run(f"{prefix} setpriv --dump | grep 'bounding set'").split()[-1].split(","))
        assert capabilities & {"net_admin", "sys_module", "sys_time", "sys_rawio"} == {"net_admin"}
    assert set(debian.run(f"systemctl is-enabled {' '.join(MASKED)} || true").split()) == {"masked"}


def test_the_package_is_installed_upgraded_and_removed_on_a_bare_debian(debian: BootedHost) -> None:
    _refuses_without_its_python(debian)
    _installs(debian)
    _keeps_its_python_through_a_distribution_upgrade(debian)
    _retries_until_it_can_start(debian)
    _serves_its_group_only(debian)
    _shares_its_mounts_and_stops_before_they_are_unmounted(debian)
    _upgrades_without_restarting_containers(debian)
    _downgrades_and_stays_disabled(debian)
    _purges_all_but_settings_and_state(debian)


def _refuses_without_its_python(debian: BootedHost) -> None:
    assert "pre-depends on python3.1" in debian.run("! dpkg --install /gary.deb")
    assert not (debian.root / "usr/lib/gary").exists()


def _installs(debian: BootedHost) -> None:
    debian.run(f"{INSTALL} /gary.deb")
    assert debian.run("systemctl is-enabled gary") == "enabled"
    assert debian.run("systemd-analyze verify gary.service") == ""
    assert debian.run("systemctl show --value -p OOMPolicy -p StartLimitIntervalUSec gary").split() == ["continue", "0"]
    assert int(debian.run("du -sB1 /usr/lib/gary").split()[0]) < SIZE_BYTES_MAX
    debian.run("bash -ec '. /usr/share/bash-completion/completions/gary; complete -p gary'")
    debian.run("cd /usr/share; grep '^#compdef gary' zsh/vendor-completions/_gary; test -s fish/*/gary.fish")
    pack = "import sys, gary.cli.setup.own_code as c; sys.stdout.buffer.write(c.own_code())"
    packed = debian.run(f"/usr/lib/gary/bin/python -Bc '{pack}' | tar -tz").split()
    assert {"gary/cli/setup/host.sh", "gary/packaging/package.sh"} <= set(packed), "an installed Gary can set up hosts"
    debian.run("gary simulate --nodes 3 --deployments 1 --for 5s --report run.html; grep -q Checks run.html")


def _keeps_its_python_through_a_distribution_upgrade(debian: BootedHost) -> None:
    """The next release has a python3 that no longer needs this version."""
    python = debian.run("basename $(readlink /usr/lib/gary/bin/python)")
    debian.run(f"""
        mkdir -p /next/DEBIAN
        printf '%s: %s\\n' Package python3 Version 9 Architecture all Maintainer - Description - > /next/DEBIAN/control
        dpkg-deb --build /next /next.deb; {INSTALL} /next.deb
        apt-mark auto {python}; apt-get autoremove --purge --yes; ! dpkg --purge {python}
    """)
    debian.run("gary --version")


def _retries_until_it_can_start(debian: BootedHost) -> None:
    """Without a default route, the agent has no address to advertise."""
    debian.until("test $(systemctl show --value -p NRestarts gary) -gt 0")
    (debian.root / "etc/gary/gary.toml").write_text(SETTINGS)
    debian.until("gary nodes")


def _serves_its_group_only(debian: BootedHost) -> None:
    debian.run("useradd --create-home --groups gary member; useradd --create-home stranger")
    assert debian.run("stat -c '%U %G %a' /run/gary/agent.sock") == "root gary 660"
    assert "/run/gary/agent.sock" in debian.run("! env -C / runuser -u stranger gary nodes")
    debian.run(f"cat > /hello.yaml <<'END'{APPLICATION}END\nchmod a+r /hello.yaml")
    debian.run("env -C / runuser -u member gary deploy /hello.yaml")
    debian.until("test -s /tmp/started")


def _shares_its_mounts_and_stops_before_they_are_unmounted(debian: BootedHost) -> None:
    """At shutdown, systemd stops units in the reverse order of ``After``."""

    def after(unit: str) -> set[str]:
        return set(debian.run(f"systemctl show --value -p After {unit}").split())

    assert debian.run("systemctl show --value -p DevicePolicy -p DeviceAllow gary").strip() == "auto"
    debian.run("mkdir /var/lib/gary/image")
    debian.run("nsenter --mount -t $(systemctl show --value -p MainPID gary) mount -t tmpfs image /var/lib/gary/image")
    debian.run("systemctl restart gary")
    debian.until("systemctl is-active var-lib-gary-image.mount && gary ps | grep -w whole")
    assert {"docker.service", "network.target", "sysinit.target"} <= after("gary.service")
    assert "local-fs.target" in after("sysinit.target")
    assert "var-lib-gary-image.mount" in after("local-fs.target")
    debian.run("umount /var/lib/gary/image")


def _upgrades_without_restarting_containers(debian: BootedHost) -> None:
    started = debian.run("cat /tmp/started")
    debian.run(f"""
        dpkg-deb --raw-extract /gary.deb /later
        sed -i '/^Version\\|^__version__/s/{__version__}/{LATER}/' /later/DEBIAN/control \
            /later/usr/lib/gary/lib/*/site-packages/gary/__init__.py
        dpkg-deb -Znone --build /later /later.deb
        {INSTALL} /later.deb
    """)
    debian.until("gary ps | grep -w whole")
    versions = debian.run("gary version")
    assert versions.count(LATER) == versions.count(__version__) == 2, "the CLI and the agent are both upgraded"
    assert debian.run("cat /tmp/started") == started
    debian.run(f"kill -0 {started}")


def _downgrades_and_stays_disabled(debian: BootedHost) -> None:
    debian.run("systemctl disable --now gary; touch /usr/local/bin/gary")
    assert "/usr/local/bin/gary hides the file from this package" in debian.run(f"{INSTALL} /gary.deb")
    assert debian.run("! systemctl is-enabled gary") == "disabled"
    debian.run("! systemctl is-active gary")
    debian.run("systemctl enable --now gary")
    debian.until("gary ps | grep -w whole")
    assert debian.run("dpkg --verify gary") == ""


def _purges_all_but_settings_and_state(debian: BootedHost) -> None:
    assert "/var/lib/gary is kept" in debian.run("rm /usr/local/bin/gary; apt-get purge -y gary")
    debian.run("! systemctl is-active gary")
    assert debian.run("find /usr /etc/systemd -name '*gary*'") == ""
    assert (debian.root / "etc/gary/gary.toml").read_text() == SETTINGS
    assert list((debian.root / "var/lib/gary").iterdir())
