"""Real restic, Debian 12's and a current one, saves and restores data in its sandbox, and fails when it must."""

from __future__ import annotations

import asyncio
import json
import mmap
import os
import random
import socket
import subprocess
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from gary.backups import restic as restic_module
from gary.backups.contents import adopt_contents
from gary.backups.lock_owners import LockOwners
from gary.backups.restic import Locked, Restic
from gary.core.backups.catalog import BackupName, kept_backups
from gary.core.io.backup_requests import (
    Access,
    CheckRepository,
    EndJob,
    ForgetSnapshots,
    HasRepository,
    ListSnapshots,
    Reading,
    ReadManifest,
    RestoreData,
    SaveData,
)
from gary.core.io.saved_file_requests import OfferBackupFiles
from gary.spec import Retention
from gary.spec.repositories import repository
from gary.transfer.base import CONTAINER_KEY, Blob, Ticket
from gary.transfer.containers.channel import Channel
from gary.transfer.containers.files import ContainerFiles, local_target
from gary.transfer.errors import TransferFailed
from gary.transfer.images.blob_store import Store, digest_of
from gary.transfer.protocol import begin
from gary.volumes.base import DataMount
from gary.volumes.errors import DataError
from tests.engines.requirement import backup_tools, require_copying, require_programs
from tests.engines.sshd import SSHD
from tests.gary.transfer.workers import APP
from tests.gary.volumes.hosts import COPY, VOLUME, Host, described, host, path_mount, shell, write

PASSWORD = "correct-horse"
SECRET = f"RESTIC_PASSWORD={PASSWORD}\n"
S3_SECRET = f"{SECRET}AWS_ACCESS_KEY_ID=tester\nAWS_SECRET_ACCESS_KEY=not-so-secret\n"
PATH = "/backup/db/1/volume/shop_data/data"
TREE = """
chown 70:71 .; chmod 2750 .; mkdir empty; echo one > file; ln file linked; ln -s /etc/shadow link; chown -h 5:6 link
echo two > "$(printf 'caf\\351')"; truncate -s 20M sparse; cp /bin/true program; setcap cap_net_raw+p program
setfacl -m u:123:r file; chmod 4755 program; mkfifo fifo; mkdir shared; setfacl -dm u:123:r shared
"""

slow = pytest.mark.soak


@pytest.fixture(params=["debian", "current"])
def version(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    require_copying()
    tools = backup_tools()
    monkeypatch.setenv("PATH", f"{tools}:/usr/bin:/usr/sbin" if request.param == "current" else "/usr/bin:/usr/sbin")
    return str(request.param)


@pytest.fixture
async def here(tmp_path: Path, version: str) -> AsyncIterator[Host]:
    async with host(tmp_path / "host") as made:
        yield made
        await made.data.close()
    assert not list(made.config.state_dir.glob("backups/*")), "keys and caches are deleted"


def access(address: object, secret: str = SECRET) -> Access:
    return Access(COPY, APP, "shop", repository(str(address), secret.encode()))


async def opened(here: Host) -> Access:
    made = access(here.files / "repository")
    assert await here.ask(ListSnapshots(made, may_create=True)) == ()
    return made


async def saving(here: Host, used: Access, reading: Reading, mount: DataMount = VOLUME) -> SaveData:
    (found,) = await here.find(mount)
    return SaveData(used, ("gary", "role=part"), PATH, here.owner, found, reading)


async def restore(here: Host, request: SaveData, snapshot: str) -> None:
    await here.ask(here.preparing(request.data, is_former=True))
    await here.ask(RestoreData(request.access, {request.data.mount: (snapshot, PATH)}))
    await here.switch()


def download(ticket: Ticket, path: str, target: Path) -> None:
    connection = begin(socket.create_connection(("127.0.0.1", ticket.port)), ticket, CONTAINER_KEY, 60.0)
    with closing(connection), closing(Channel(connection)) as channel:
        files = ContainerFiles(channel)
        files.download(
            files.source(path, follows_link=False), local_target(str(target)), keeps_owners=False, warn=print
        )


@pytest.mark.long
async def test_a_volume_comes_back_with_all_its_metadata(here: Host, version: str) -> None:
    volume = here.create_volume(VOLUME.name)
    shell(volume, TREE)
    os.setxattr(volume / "file", "user.with/slash", b"kept")
    before, request = described(volume), await saving(here, await opened(here), Reading.STOPPED)
    os.setxattr(volume / "empty", "security.NTACL", b"Samba")  # The sandbox can read it, but cannot set it.
    saved = await here.ask(request)
    write(volume / "file", "later")
    await restore(here, request, saved.snapshot)
    assert described(volume) == before
    assert ((volume / "sparse").stat().st_blocks < 1000) is (version == "current"), "restic 0.14 fills holes"


@slow
async def test_the_final_pass_finds_a_change_that_size_and_times_hide(here: Host) -> None:
    file = write(here.create_volume(VOLUME.name) / "file", "old")
    with file.open("r+b") as opened_file, mmap.mmap(opened_file.fileno(), 0) as mapped:
        mapped[:] = b"one"  # Only the first write to a page updates the times.
        request = await saving(here, await opened(here), Reading.FIRST)
        await here.ask(request)
        mapped[:] = b"two"
    await restore(here, request, (await here.ask(replace(request, reading=Reading.STOPPED))).snapshot)
    assert file.read_text() == "two"


@slow
async def test_only_a_current_restic_keeps_a_link_whose_target_is_not_utf8(here: Host, version: str) -> None:
    link, target = here.create_volume(VOLUME.name) / "link", Path(os.fsdecode(b"caf\xe9"))
    link.symlink_to(target)
    request = await saving(here, await opened(here), Reading.STOPPED)
    await restore(here, request, (await here.ask(request)).snapshot)
    assert (link.readlink() == target) is (version == "current")


@slow
async def test_a_single_file_and_an_emptied_directory_come_back(here: Host) -> None:
    file, directory = write(here.files / "settings", "one"), write(here.files / "db" / "table", "rows").parent
    os.chown(directory, 70, 70)
    used = await opened(here)
    for path, excluded in ((file, ()), (directory, ("",))):
        request = replace(await saving(here, used, Reading.LIVE, path_mount(path)), excluded=excluded)
        saved = await here.ask(request)
        write(file, "one" if path is directory else "two")
        await restore(here, request, saved.snapshot)
        assert file.read_text() == "one"
    assert (list(directory.iterdir()), directory.stat().st_uid) == ([], 70)


async def test_exactly_the_entries_with_an_excluded_prefix_are_left_out(here: Host) -> None:
    root, kept = here.files / "[db]", {"18/docker.txt", "a/18/docker/table", "logs/binary", "x/rows"}
    for name in (*kept, "18/docker/table", "18/docker/.hidden", "logs/bin.1", "[x]/rows", "*/rows"):
        write(root / name, "rows")
    request = await saving(here, await opened(here), Reading.LIVE, path_mount(root))
    saved = await here.ask(replace(request, excluded=("18/docker/", "logs/bin.", "[x]/", "*/")))
    await restore(here, request, saved.snapshot)
    assert {str(path.relative_to(root)) for path in root.rglob("*") if path.is_file()} == kept
    assert (root / "18" / "docker").is_dir()


@slow
async def test_missing_data_a_writer_and_a_missing_snapshot_are_errors(here: Host) -> None:
    write(here.create_volume(VOLUME.name) / "file", "one")
    request = await saving(here, await opened(here), Reading.STOPPED)
    await here.ask(here.preparing(request.data))
    assert "restic failed" in await here.refusal(RestoreData(request.access, {VOLUME: ("0" * 64, PATH)}))
    here.docker.run("reader", VOLUME.name, writes=False)
    saved = await here.ask(request)
    assert "missing" in await here.refusal(RestoreData(request.access, {VOLUME: (saved.snapshot, "/other/data")}))
    here.docker.run("writer", VOLUME.name)
    assert "the running container writer can write to it" in await here.refusal(request)
    here.docker.prune()
    assert "no such volume" in await here.refusal(request)


@slow
async def test_a_repository_is_created_once_and_only_where_there_is_none(here: Host) -> None:
    path = here.files / "repository"
    assert "there is no restic repository" in await here.refusal(ListSnapshots(access(path)))
    assert not path.exists()
    for job in "ab":
        await here.ask(ListSnapshots(replace(access(path), job=job), True))
    wrong = await here.refusal(ListSnapshots(replace(access(path, "RESTIC_PASSWORD=other"), job="c"), True))
    assert "wrong password" in wrong
    assert len(list(path.glob("keys/*"))) == 1
    assert "not an empty directory" in await here.refusal(ListSnapshots(replace(access(here.files), job="d"), True))


@pytest.mark.long
async def test_the_policy_and_the_agents_own_directories_limit_repositories(tmp_path: Path) -> None:
    require_copying()
    async with host(tmp_path / "host") as here:
        assert "belongs to the agent" in await here.refusal(ListSnapshots(access(here.config.state_dir / "x"), True))
        await here.restart(declines=("bind-mounts", "foreign-resources"))
        assert "declines bind-mounts" in await here.refusal(ListSnapshots(access(here.files / "x"), True))
        remote = access("s3:http://127.0.0.1:1/bucket", S3_SECRET)
        assert "declines foreign-resources" in await here.refusal(ListSnapshots(remote, True))


@slow
async def test_a_stream_that_breaks_leaves_no_snapshot_and_a_lock_is_recognized(here: Host, tmp_path: Path) -> None:
    used = await opened(here)
    (tmp_path / "work").mkdir()
    restic = Restic(used.repository, tmp_path / "work", here.files / "repository", LockOwners(tmp_path / "owners", ""))

    async def break_off(sink: asyncio.StreamWriter) -> None:
        sink.write(b"half a dump" * 100_000)
        await sink.drain()
        raise DataError("the command exited with code 1")

    with pytest.raises(DataError, match="code 1"):
        await restic.save_stream("/db.dump", "shop", ("gary",), break_off)
    assert await here.ask(ListSnapshots(used)) == ()
    assert await here.ask(CheckRepository(used)) == "", "a check needs no lock"
    with pytest.raises(Locked):
        await restic.forget(("0" * 64,))
    assert "the repository is locked" in await here.refusal(ForgetSnapshots(used, ("0" * 64,))), "it is another host's"
    await restic.remove_own_locks()
    assert not list(here.files.glob("repository/locks/*"))


@contextmanager
def serving(directory: Path, protocol: str, *options: object) -> Iterator[int]:
    """Serve ``directory`` with rclone on a free port of the loopback address, and yield the port."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    command = [backup_tools() / "rclone", "serve", protocol, "--config", "/dev/null", "--addr", f"127.0.0.1:{port}"]
    with subprocess.Popen([*command, *map(str, options), directory], stderr=subprocess.PIPE, text=True) as server:
        try:
            assert server.stderr is not None
            assert any(str(port) in line for line in server.stderr)
            yield port
        finally:
            server.kill()


@slow
async def test_sftp_uses_only_the_key_and_the_known_hosts_of_the_secret(
    here: Host, tmp_path: Path, version: str
) -> None:
    shell(tmp_path, "mkdir root; for name in user server; do ssh-keygen -q -t ed25519 -N '' -f $name; done")
    write(here.create_volume(VOLUME.name) / "file", "one")
    if version == "debian":  # It cannot create a repository on rclone's server, which sends no exit status.
        shell(tmp_path, f"RESTIC_PASSWORD={PASSWORD} restic init --quiet --repo root/shop")
    keys = ("--key", tmp_path / "server", "--authorized-keys", tmp_path / "user.pub")
    with serving(tmp_path / "root", "sftp", *keys) as port:

        def trusting(name: str) -> Access:
            known = f"[127.0.0.1]:{port} {(tmp_path / f'{name}.pub').read_text()}"
            secret = f'{SECRET}SSH_PRIVATE_KEY="{(tmp_path / "user").read_text()}"\nSSH_KNOWN_HOSTS={known}'
            return replace(access(f"sftp://tester@corp.example@127.0.0.1:{port}/shop", secret), job=name)

        for _ in range(10):  # restic passes on the message of ssh only if it wins a race.
            assert "Host key verification failed" in await here.refusal(ListSnapshots(trusting("user"), True))
        await here.ask(ListSnapshots(trusting("server"), True))
        saved = await here.ask(await saving(here, trusting("server"), Reading.LIVE))
        (listed,) = await here.ask(ListSnapshots(trusting("server")))
        assert listed.time_s == pytest.approx(time.time(), abs=600)
        assert listed.id.startswith(saved.snapshot)
        offer = OfferBackupFiles(trusting("server"), {"/data": (saved.snapshot, PATH, 0)})
        used, unused = [(await here.ask(offer)).ticket for _ in range(2)]
        await asyncio.to_thread(download, used, "/data", tmp_path / "copied")
        assert (tmp_path / "copied/file").read_text() == "one"
        await here.ask(EndJob("server"))
        with pytest.raises((TransferFailed, ConnectionError)):
            await asyncio.to_thread(download, unused, "/data", tmp_path / "late")
        await here.ask(ForgetSnapshots(trusting("server"), (listed.id,)))
        assert await here.ask(ListSnapshots(trusting("server"))) == ()


@pytest.mark.long
async def test_a_wrong_s3_key_is_not_taken_for_a_missing_repository(
    here: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(restic_module, "OPEN_TIMEOUT_S", 2.0)
    (here.files / "bucket").mkdir()
    with serving(here.files, "s3", "--auth-key", "tester,not-so-secret") as port:
        server = f"s3:http://127.0.0.1:{port}"
        reason = await here.refusal(ListSnapshots(access(f"{server}/bucket", S3_SECRET.replace("tester", "nobody"))))
        assert "access key" in reason.lower()
        assert not await here.ask(HasRepository(replace(access(f"{server}/bucket", S3_SECRET), job="right")))


@contextmanager
def sshd_with_banner(directory: Path) -> Iterator[Access]:
    """Serve SFTP with OpenSSH on the loopback address, and yield the access to a repository in ``directory``."""
    require_programs(SSHD)
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    shell(directory, "for name in user server; do ssh-keygen -q -t ed25519 -N '' -f $name; done")
    write(directory / "banner", "Authorized users only. Privacy does not exist here.\n")
    write(directory / "passwd", f"tester:*:0:0::{directory}:/bin/sh\nsshd:*:65532:65534::/run/sshd:/bin/false\n")
    files = {"HostKey": "server", "AuthorizedKeysFile": "user.pub", "Banner": "banner"}
    settings = [f"ListenAddress 127.0.0.1:{port}", "StrictModes no", "Subsystem sftp internal-sftp"]
    write(directory / "config", "\n".join([*settings, *(f"{key} {directory / name}" for key, name in files.items())]))
    script = f"mount -nt tmpfs run /run; mkdir /run/sshd; mount -nB passwd /etc/passwd; exec {SSHD} -Def config"
    command = ["unshare", "--mount", "sh", "-ec", script]
    with subprocess.Popen(command, cwd=directory, stderr=subprocess.PIPE, text=True) as server:
        try:
            assert server.stderr is not None
            assert any(str(port) in line for line in server.stderr)
            known = f"[127.0.0.1]:{port} {(directory / 'server.pub').read_text()}"
            secret = f'{SECRET}SSH_PRIVATE_KEY="{(directory / "user").read_text()}"\nSSH_KNOWN_HOSTS={known}'
            yield access(f"sftp://tester@127.0.0.1:{port}/repository", secret)
        finally:
            server.kill()


@pytest.mark.long
@pytest.mark.parametrize("version", ["debian", pytest.param("current", marks=slow)], indirect=True)
async def test_the_banner_of_an_ssh_server_is_no_error(here: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(restic_module, "OPEN_TIMEOUT_S", 0.3)
    with sshd_with_banner(here.files) as used:
        assert await here.ask(ListSnapshots(used, True)) == ()
        reason = await here.refusal(ReadManifest(used, "0" * 64))
        assert ("restic failed" in reason, "Authorized" in reason) == (True, False), reason


def by_hand(here: Host, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run the current restic on the repository of ``opened``, as an operator would."""
    command = [backup_tools() / "restic", "--no-cache", "--repo", here.files / "repository", *arguments]
    environment = {"RESTIC_PASSWORD": PASSWORD, "TZ": "UTC"}
    return subprocess.run(command, env=environment, cwd=here.files, capture_output=True, text=True, check=False)


async def with_one_backup(here: Host) -> tuple[SaveData, Path]:
    """Save a volume. Return the request, and the pack with the contents of its file."""
    (here.create_volume(VOLUME.name) / "file").write_bytes(random.Random(1).randbytes(100_000))
    request = await saving(here, await opened(here), Reading.STOPPED)
    await here.ask(request)
    return request, max(here.files.glob("repository/data/*/*"), key=lambda path: path.stat().st_size)


def change_four_bytes(path: Path) -> None:
    data = path.read_bytes()
    path.write_bytes(data[:50] + bytes(byte ^ 0xFF for byte in data[50:54]) + data[54:])


@pytest.mark.long
async def test_a_check_finds_four_changed_bytes_and_the_suggested_repair_works(here: Host) -> None:
    request, pack = await with_one_backup(here)
    before, subset = described(here.docker.path(VOLUME.name)), int(pack.name[:2], 16) % 16 + 1
    change_four_bytes(pack)
    assert await here.ask(CheckRepository(request.access, subset % 16 + 1, 16)) == ""
    assert pack.name[:8] in await here.ask(CheckRepository(request.access, subset, 16))

    for line in by_hand(here, "check", "--read-data").stderr.splitlines():
        if line.startswith("restic "):
            by_hand(here, *line.split()[1:]).check_returncode()
    saved = await here.ask(request)
    assert await here.ask(CheckRepository(request.access)) == ""
    await restore(here, request, saved.snapshot)
    assert described(here.docker.path(VOLUME.name)) == before


@slow
async def test_any_check_finds_a_missing_pack_or_a_damaged_index(here: Host) -> None:
    request, pack = await with_one_backup(here)
    check = CheckRepository(request.access, 2 - int(pack.name[:2], 16) % 2, 2)
    pack.unlink()
    assert pack.name[:8] in await here.ask(check)
    change_four_bytes(next(here.files.glob("repository/index/*")))
    assert "index" in await here.ask(check)
    wrong = replace(access(here.files / "repository", "RESTIC_PASSWORD=other"), job="other")
    assert "wrong password" in await here.refusal(CheckRepository(wrong))


@slow
@pytest.mark.parametrize("version", ["current"], indirect=True)
async def test_retention_keeps_what_restic_forget_keeps(here: Host) -> None:
    await opened(here)
    file, times = write(here.files / "file", "one"), [1_706_529_600 + hours * 3600 for hours in (200, 170, 25, 1, 0)]
    names = {BackupName(str(time_s), "shop", APP, time_s): time_s for time_s in times}
    for name in names:
        by_hand(
            here, "backup", "--tag", name.id, "--time", time.strftime("%F %T", time.gmtime(name.started_s)), str(file)
        )
    for rule, count in (
        ("last", 2),
        ("hourly", 4),
        ("daily", 3),
        ("daily", 4),
        ("weekly", 2),
        ("monthly", 3),
        ("yearly", 2),
    ):
        (group,) = json.loads(by_hand(here, "forget", "--dry-run", "--json", f"--keep-{rule}={count}").stdout)
        kept = {name.id for name in kept_backups(names, Retention(**{rule: count}))}
        assert kept == {snapshot["tags"][0] for snapshot in group["keep"]}, (rule, count)


@slow
async def test_an_unreachable_server_is_an_error_and_ending_the_job_ends_restic(
    here: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(restic_module, "OPEN_TIMEOUT_S", 1.0)
    with socket.socket() as refusing, socket.create_server(("127.0.0.1", 0)) as silent:
        refusing.bind(("127.0.0.1", 0))
        first, second = (
            access(f"s3:http://127.0.0.1:{s.getsockname()[1]}/bucket", S3_SECRET) for s in (refusing, silent)
        )
        reason = await here.refusal(ListSnapshots(replace(first, job="other"), True))
        assert ("connection refused" in reason, PASSWORD in reason) == (True, False), reason
        waiting = asyncio.create_task(here.refusal(ListSnapshots(second)))
        connection, _ = await asyncio.to_thread(silent.accept)
        with connection:
            await here.ask(EndJob(COPY))
            assert await waiting == "the job has ended"
            connection.settimeout(10.0)
            while connection.recv(4096):
                pass


def test_a_restored_blob_enters_the_store_only_if_it_matches_its_digest(tmp_path: Path) -> None:
    store, blob = Store(tmp_path / "content", 0), Blob(digest_of(b"one"), 3)
    restored = write(tmp_path / "restored" / store.path("app", blob.digest).name, "two")
    with pytest.raises(DataError, match="corrupt"):
        adopt_contents(store, "app", (blob,), restored.parent)
    assert not store.has("app", blob.digest)
    write(restored, "one")
    adopt_contents(store, "app", (blob,), restored.parent)
    assert store.is_complete("app", blob)
