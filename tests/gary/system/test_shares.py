"""No call enters a share that hangs. The share is a real FUSE mount, whose server is stopped."""

from __future__ import annotations

import ast
import os
import signal
import subprocess
import sys
import threading
import time
from contextlib import contextmanager
from pathlib import Path

import pytest

import gary
from gary.core.host.host_policy import ALL, Policy
from gary.core.volumes.path_search import salted_hash
from gary.daemon.access.host_access import check_paths
from gary.daemon.host.host_diagnostics import inspect_disk
from gary.daemon.volumes.data_inspection import usage_of
from gary.runtime.errors import StartRefused
from gary.spec import Mount, MountType, Service
from gary.spec.host_data import UNKNOWN
from gary.system import shares
from gary.system.shares import ShareSilent
from gary.uploads.content_hashes import content_hash_of
from gary.uploads.search import find_path
from gary.volumes import paths
from gary.volumes.usage import measure
from tests import fuse_share
from tests.engines.requirement import require_fuse

pytestmark = pytest.mark.long


@contextmanager
def served(point):
    server = subprocess.Popen([sys.executable, fuse_share.__file__, point])
    try:
        while point not in paths.mount_points():
            assert server.poll() is None
            time.sleep(0.01)
        assert (point / "media").is_dir()
        yield server
    finally:
        server.kill()
        server.wait()
        subprocess.run(["umount", "--lazy", "--no-canonicalize", point], check=False)


def stop(server):
    server.send_signal(signal.SIGSTOP)
    os.waitid(os.P_PID, server.pid, os.WSTOPPED)


@pytest.fixture
def point(tmp_path):
    require_fuse()
    (tmp_path / "a share").mkdir()
    (tmp_path / "link").symlink_to("local/../a share")
    (tmp_path / "local").mkdir()
    return tmp_path / "a share"


@pytest.fixture
def hung(point, monkeypatch):
    """A share that has been silent for longer than any caller's patience."""
    with served(point) as server:
        stop(server)
        with pytest.raises(ShareSilent):
            shares.reach(point, 0.05)
        monkeypatch.setattr(shares._table.shares()[str(point)], "_asked_at", time.monotonic() - shares.PATIENCE_S)
        yield server


def service_with(path):
    return Service("web", mounts=(Mount(MountType.BIND, str(path), "/data", read_only=True),))


def test_paths_in_a_hung_share_fail_with_their_name_and_block_one_thread_in_all(point, hung):
    threads = threading.active_count()
    for path in (point / "media", point.parent / "link/media", point.parent / "local/../link/./media") * 20:
        with pytest.raises(ShareSilent, match=f"the file system of {point}/media does not answer"):
            shares.reach(path)
        assert shares.real_path(path) == f"{point}/media"
    assert threading.active_count() <= threads
    assert inspect_disk(point.parent).silent_shares == (str(point),)


def test_searches_and_copies_stay_out_of_a_hung_share(point, hung):
    media = point / "media"
    trail = tuple(salted_hash("salt", str(each)) for each in (*reversed(media.parents[:-1]), media))
    for call in (
        lambda: paths.status(media),
        lambda: paths.resolve(str(point.parent / "link/media"), ()),
        lambda: find_path("salt", trail, Policy()),
        lambda: find_path("salt", trail[:-1], Policy()),
        lambda: usage_of(str(point.parent), 60.0),
    ):
        with pytest.raises(ShareSilent):
            call()
    assert content_hash_of(point.parent, 10**6) == UNKNOWN


async def test_only_a_container_that_mounts_a_hung_share_is_refused(point, hung):
    policy = Policy((ALL,), bind_dirs=(str(point / "media"), str(point.parent / "local")))
    await check_paths(policy, "shop", service_with(point.parent / "local"))
    with pytest.raises(StartRefused, match=f"the file system of {point}/media does not answer"):
        await check_paths(Policy(), "shop", service_with(point / "media"))
    with pytest.raises(ShareSilent):
        await measure(point / "media")


def test_a_share_is_used_again_as_soon_as_it_answers(point, hung):
    probe = shares._table.shares()[str(point)].ask()
    hung.send_signal(signal.SIGCONT)
    probe.join()
    assert paths.status(point / "media") is not None
    assert shares.silent_shares() == []


def test_a_new_mount_in_place_of_a_hung_one_is_used(point, hung):
    subprocess.run(["umount", "--lazy", "--no-canonicalize", point], check=True)
    with served(point):
        assert paths.status(point / "media") is not None


def test_a_loop_of_symbolic_links_ends(point, hung):
    (loop := point.parent / "loop").symlink_to("loop")
    assert shares.real_path(loop) == str(loop)


def test_no_coroutine_of_the_agent_resolves_or_opens_a_host_path_itself():
    blocking = {"opened", "paths.opened", "paths.directory", "paths.status", "paths.resolve", "os.path.realpath"}
    blocking |= {"shares.reach", "shares.enter", "shares.real_path", "disk_roots.is_root", "disk_roots.is_vacant"}

    def on_the_loop(node):
        name = ast.unparse(node.func) if isinstance(node, ast.Call) else ""
        if name in blocking:
            yield node.lineno
        if not isinstance(node, ast.Lambda | ast.FunctionDef) and not name.endswith(("in_thread", "to_thread")):
            for child in ast.iter_child_nodes(node):
                yield from on_the_loop(child)

    sources = ((file, file.read_text()) for file in Path(gary.__file__).parent.rglob("*.py"))
    trees = ((file, ast.parse(text)) for file, text in sources if "async def" in text and "asyncio" in text)
    coroutines = (
        (file, each) for file, tree in trees for each in ast.walk(tree) if isinstance(each, ast.AsyncFunctionDef)
    )
    assert [f"{file}:{line}" for file, each in coroutines for line in on_the_loop(each)] == []
