"""The settings of ``dockerd`` come from its command line and its file, as they were when it started."""

from __future__ import annotations

import asyncio
import json
import shutil

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.runtime.linux.dockerd_settings import DockerdSettings, LocalDockerd, parse_settings

MTU = "com.docker.network.driver.mtu"


@pytest.mark.parametrize(
    ("arguments", "file"),
    [
        ("", {"dns": ["10.0.0.53", "::1"], "dns-search": ["corp"], "default-network-opts": {"bridge": {MTU: "1300"}}}),
        (f"--dns 10.0.0.53 --dns=::1 --dns-search corp --default-network-opt=bridge={MTU}=1300", {}),
    ],
)
def test_flags_and_the_file_mean_the_same(arguments, file):
    settings = parse_settings(["dockerd", *arguments.split()], json.dumps(file).encode())
    assert settings == DockerdSettings(("10.0.0.53", "::1"), ("corp",), {MTU: "1300"})
    assert (settings.limited_mtu(1420), settings.limited_mtu(1280)) == (1300, 1280)


JSON = st.recursive(
    st.none() | st.integers() | st.text(max_size=3),
    lambda inner: (
        st.lists(inner) | st.dictionaries(st.sampled_from(["dns", "default-network-opts", "bridge", MTU]), inner)
    ),
)


@given(JSON)
def test_any_file_gives_usable_settings(written):
    assert 0 < parse_settings([], json.dumps(written).encode()).limited_mtu(1420) <= 1420


def start_dockerd(proc, pid, server, *, is_local=True):
    (process := proc / str(pid)).joinpath("ns").mkdir(parents=True)
    (process / "root/snap").mkdir(parents=True)
    (process / "root/snap/daemon.json").write_text(json.dumps({"dns": [server]}))
    (process / "comm").write_text("dockerd\n")
    (process / "cmdline").write_text("dockerd\0--config-file=/snap/daemon.json\0")
    (process / "stat").write_text(f"{pid} (dockerd) {' '.join([str(pid)] * 40)}")
    (process / "ns/net").symlink_to(proc / "self/ns/net" if is_local else process / "comm")
    return process


def test_the_settings_change_only_when_this_hosts_daemon_restarts(tmp_path):
    (tmp_path / "self/ns").mkdir(parents=True)
    (tmp_path / "self/ns/net").touch()
    dockerd = LocalDockerd(tmp_path)

    def servers():
        return asyncio.run(dockerd.settings()).dns

    start_dockerd(tmp_path, 1, "10.0.0.1", is_local=False)
    assert servers() == (), "that one runs in a container"
    process = start_dockerd(tmp_path, 2, "10.0.0.2")
    assert servers() == ("10.0.0.2",)
    (process / "root/snap/daemon.json").write_text("{}")
    assert servers() == ("10.0.0.2",)
    shutil.rmtree(process)
    assert servers() == ("10.0.0.2",), "its containers may still run"
    start_dockerd(tmp_path, 3, "10.0.0.3")
    assert servers() == ("10.0.0.3",)
