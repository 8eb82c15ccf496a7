"""Run restic on one repository, confined to the files that it is given. Supports restic 0.14 and later.

restic sees none of the host's variables, home directories or SSH settings. Methods raise ``DataError`` or ``OSError``.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import re
import subprocess
import tempfile
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from datetime import datetime
from io import BufferedReader
from pathlib import Path
from typing import Any, Final, TypeVar

from gary.backups.lock_owners import LockOwners
from gary.backups.unfinished_repository import DirectoryFiles, clear_for_init, new_hostname
from gary.spec.repositories import CERTIFICATE, SSH_HOSTS, SSH_KEY, Backend, Repository, ssh_destination
from gary.text.untrusted_json import parse_json_object
from gary.volumes import paths
from gary.volumes.errors import DataError
from gary.volumes.sandbox import Bind, Sandbox, error_text, kill, require

OPEN_TIMEOUT_S: Final = 20.0
"""restic retries an unreachable repository for up to 15 minutes. Listing gives up this long after its first error."""
LOCK_WAIT_S: Final = 300.0
LOCK_RETRY_S: Final = 10.0
OUTPUT_BYTES_MAX: Final = 64 << 20
_ERRORS_BYTES_MAX: Final = 1 << 20
_INCOMPLETE, _NO_REPOSITORY, _LOCKED = 3, 10, 11
"""Exit codes. Before restic 0.17, only the message tells the last two apart from other errors."""
_NOT_FOUND: Final = re.compile("no such file or directory|(file|specified key|specified bucket) does not exist")
"""S3 also says of a wrong access key that it "does not exist"."""
_DAMAGED: Final = re.compile("repository contains errors|LoadIndex returned errors")
_FROM_SERVER: Final = b"subprocess ssh: "
"""Begins each line of an SSH server's banner or login scripts. The errors of ssh itself are in its log."""
_RESTORE_OPTIONS: Final = (
    "--sparse",
    *(f"--include-xattr={name}" for name in ("user.*", "system.*", "security.capability")),
)
"""Each is used if restic has it. Other attributes need ``CAP_SYS_ADMIN``, with which restic could leave the sandbox."""
_FILES: Final = {SSH_KEY: "key", SSH_HOSTS: "known_hosts", CERTIFICATE: "ca.pem"}
_SSH_LOG: Final = "/ssh.log"
_SSH_OPTIONS: Final = (
    *("BatchMode=yes", "IdentitiesOnly=yes", "StrictHostKeyChecking=yes", "UserKnownHostsFile=/scratch/known_hosts"),
    *("GlobalKnownHostsFile=/dev/null", "UpdateHostKeys=no", "ConnectTimeout=20", "ServerAliveInterval=30"),
)
_WITHOUT_PROCESS_2: Final = ("/bin/sh", "-c", ': & wait; "$@"; exit $?', "sh")
"""A lock names the process ID 2, and restic keeps it while any process or thread has that ID."""

_log = logging.getLogger("gary")

T = TypeVar("T")
Write = Callable[[asyncio.StreamWriter], Awaitable[None]]
Read = Callable[[asyncio.StreamReader], Awaitable[None]]
"""These write the standard input of a restic process, and read its standard output."""


class NoRepository(DataError):
    """The backend has answered that there is no repository at the address."""


class Locked(DataError):
    """Another restic process has locked the repository."""


@dataclass(frozen=True, slots=True)
class _Result:
    status: int
    output: bytes
    errors: list[str]

    @property
    def is_locked_out(self) -> bool:
        return self.status == _LOCKED or any("repository is already locked" in error for error in self.errors)


class Restic:
    """``work`` is an empty private directory for restic's cache and keys. ``directory`` is the resolved path of a
    directory repository. ``percents`` has the progress of the running processes.
    """

    def __init__(self, repository: Repository, work: Path, directory: Path | None, owners: LockOwners) -> None:
        self.percents: dict[object, float] = {}
        self._repository = repository
        self._work = work
        self._directory = directory
        self._owners = owners
        self._unlocking = asyncio.Lock()
        self._printing: subprocess.Popen[bytes] | None = None
        self._programs = ("restic", "ssh") if repository.backend is Backend.SFTP else ("restic",)
        require(self._programs)
        for name, value in repository.variables:
            if name in _FILES:
                (work / _FILES[name]).touch(0o600)
                (work / _FILES[name]).write_text(value.strip() + "\n")
        (work / "passwd").write_text("root:x:0:0::/scratch:/bin/sh\n")  # ssh refuses to run for an unknown user.

    def __reduce__(self) -> tuple[type[Restic], tuple[object, ...]]:
        """The transfer worker gets an instance of its own, for ``output``."""
        return Restic, (self._repository, self._work, self._directory, self._owners)

    @contextmanager
    def output(self, *arguments: str) -> Iterator[BufferedReader]:
        """Run a command that takes no lock, and yield its output. Blocks. Its status counts if all of that was read."""
        with ExitStack() as opened:
            errors, log = (opened.enter_context(tempfile.NamedTemporaryFile(dir=self._work)) for _ in range(2))
            bind = Bind(opened.enter_context(paths.opened(Path(log.name))), _SSH_LOG, is_writable=True)
            sandbox = self._sandbox(opened, (bind,), new_hostname())
            command = sandbox.command("restic", *self._options(), *arguments)
            pipes: dict[str, Any] = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": errors}
            process = self._printing = opened.enter_context(subprocess.Popen(command, **(pipes | sandbox.options)))
            opened.callback(kill, process)
            assert isinstance(process.stdout, BufferedReader)
            try:
                yield process.stdout
            finally:
                if not process.stdout.peek(1) and process.wait():
                    lines = (line for file in (errors, log) for line in Path(file.name).read_bytes().splitlines())
                    self._check(_Result(process.returncode, b"", list(filter(None, map(_error_text, lines)))))

    def interrupt(self) -> None:
        """Kill the process of ``output``, from another thread."""
        if self._printing is not None:
            kill(self._printing)

    async def snapshots(self, tag: str) -> list[tuple[str, tuple[str, ...], int]]:
        """Return the ID, the tags and the Unix time of each snapshot that has ``tag``."""
        output = await self._run("snapshots", "--json", "--no-lock", "--tag", tag, gives_up=True)
        try:
            return [
                (str(entry["id"]), tuple(map(str, entry["tags"])), _unix_time_s(entry["time"]))
                for entry in json.loads(output) or ()
            ]
        except (ValueError, LookupError, TypeError) as error:
            raise DataError("restic printed an invalid list of snapshots") from error

    async def exists(self) -> bool:
        try:
            await self._run("cat", "config", "--no-lock", gives_up=True)
        except NoRepository:
            return False
        return True

    async def create(self) -> None:
        """Create the repository, also where an earlier attempt was killed. No other may be running."""
        if (directory := self._directory) is None:
            await self._clear_remote()
        else:
            if await asyncio.to_thread(paths.status, directory.parent) is None:
                raise DataError(f"cannot create the repository: the directory {directory.parent} does not exist")
            await asyncio.to_thread(paths.make_directory, directory, 0o700)
            if not await clear_for_init(DirectoryFiles(directory)):
                raise DataError(f"cannot create the repository: {directory} is not an empty directory")
        await self._run("init", gives_up=True)

    async def _clear_remote(self) -> None:
        from gary.backups.remote_files import S3Files, SftpFiles  # They are needed once in a repository's life.

        is_s3 = self._repository.backend is Backend.S3
        try:
            await clear_for_init(S3Files(self._repository) if is_s3 else SftpFiles(self._repository, self._sftp))
        except (DataError, OSError) as error:  # Usually the directory or bucket is new. restic reports other faults.
            _log.info("found no unfinished repository at %s: %s", self._repository.address, paths.describe(error))

    async def _sftp(self, commands: Sequence[str]) -> str:
        user, host, port = ssh_destination(self._repository.address)
        await asyncio.to_thread((self._work / "batch").write_text, "".join(f"@{line}\n" for line in commands))
        options = ("-q", "-b/scratch/batch", "-F/dev/null", "-i/scratch/key", *(f"-o{each}" for each in _SSH_OPTIONS))
        with ExitStack() as opened:
            sandbox = await asyncio.to_thread(self._sandbox, opened, (), new_hostname())
            sandbox = replace(sandbox, programs=("sftp", "ssh"))
            return await sandbox.run("sftp", "-Sssh", *options, f"-P{port}", f"{user}@[{host}]")

    async def save(
        self, source: Bind, host: str, tags: Sequence[str], *options: str, may_vanish: bool = False
    ) -> tuple[str, int]:
        """Save a directory or file, and return the snapshot's ID and size. It fails if any file cannot be read.

        With ``may_vanish``, a file that is deleted meanwhile is no error.
        """
        arguments = ("backup", "--json", "--host", host, "--tag", ",".join(tags), *options, source.target)
        result = await self._start(arguments, (source,))
        failures = [error for error in result.errors if not error.startswith("Warning: at least one source file")]
        if not (result.status == _INCOMPLETE and may_vanish and failures and all(map(_NOT_FOUND.search, failures))):
            self._check(result)
        return _summary(result.output)

    async def save_stream(self, path: str, host: str, tags: Sequence[str], write: Write) -> tuple[str, int]:
        """Save what ``write`` sends as the file ``path``. If it raises, restic is killed before it makes a snapshot."""
        options = ("--host", host, "--tag", ",".join(tags), "--stdin", "--stdin-filename", path.lstrip("/"))
        return _summary(self._check(await self._start(("backup", "--json", *options), write=write)))

    async def read(self, snapshot: str, path: str) -> bytes:
        return await self._run("dump", "--no-lock", snapshot, path)

    async def read_stream(self, snapshot: str, path: str, read: Read) -> None:
        self._check(await self._start(("dump", "--no-lock", snapshot, path), read=read))

    async def restore(self, snapshot: str, target: Path, inside: str) -> None:
        """Restore a snapshot. The entries of its directory ``inside`` are written to ``target``."""
        usage = await self._run("restore", "--help")
        options = [option for option in _RESTORE_OPTIONS if option.partition("=")[0].encode() in usage]
        root = f"/scratch/restore-{snapshot}"
        async with paths.in_thread(paths.opened(target)) as descriptor:
            arguments = ("restore", "--json", "--no-lock", "--verify", *options, "--target", root, snapshot)
            self._check(await self._start(arguments, (Bind(descriptor, root + inside, is_writable=True),)))

    async def forget(self, snapshots: Sequence[str]) -> None:
        await self._run("forget", "--quiet", "--prune", *snapshots)

    async def find_damage(self, subset: int, subsets: int) -> str:
        """Check the structure and a part of the data. Return restic's first finding, or an empty string."""

        async def check(*options: str) -> str:
            result = await self._start(("check", "--quiet", f"--read-data-subset={subset}/{subsets}", *options))
            if result.status and any(map(_DAMAGED.search, result.errors)):
                return self._redacted(result.errors[: 2 if result.errors[0].endswith(":") else 1])
            self._check(result)
            return ""

        # The lock would keep out all other backups. Without it, their changes can look like damage.
        return await check("--no-lock") and await self.despite_locks(check)

    async def despite_locks(self, attempt: Callable[[], Awaitable[T]], wait_s: float = LOCK_WAIT_S) -> T:
        """Repeat ``attempt`` while the repository is locked, and remove the locks that restic considers stale."""
        for tries in range(1 + int(wait_s / LOCK_RETRY_S)):
            await self.remove_own_locks()
            with suppress(Locked):
                return await attempt()
            await asyncio.sleep(LOCK_RETRY_S if tries else 0)
            await self._run("unlock")
        return await attempt()

    async def remove_own_locks(self) -> None:
        """Remove the locks of this host's killed processes, which restic would respect for 30 minutes.

        A failure is only logged: a key that may only read must still list and restore.
        """
        async with self._unlocking:
            try:
                for hostname in self._owners.ended():
                    self._check(await self._start(("unlock",), gives_up=True, successor_of=hostname))
                    self._owners.forget(hostname)
            except (DataError, OSError) as error:
                _log.warning("cannot remove the lock of a killed restic: %s", paths.describe(error))

    async def _run(self, *arguments: str, gives_up: bool = False) -> bytes:
        return self._check(await self._start(arguments, gives_up=gives_up))

    def _check(self, result: _Result) -> bytes:
        if not result.status:
            return result.output
        text = self._redacted(result.errors[-3:]) or f"exit status {result.status}"
        everything = "\n".join(result.errors)
        if result.is_locked_out:
            raise Locked(f"the repository is locked; a lock expires 30 minutes after its process has ended: {text}")
        is_missing = "unable to open config file" in everything and _NOT_FOUND.search(everything)
        if result.status == _NO_REPOSITORY or is_missing:
            raise self._no_repository()
        raise DataError(f"restic failed: {text}")

    def _redacted(self, errors: Sequence[str]) -> str:
        text = "\n".join(dict.fromkeys(errors))
        for _, value in self._repository.variables:
            text = text.replace(value, "***")
        return error_text(text.encode())

    def _no_repository(self) -> NoRepository:
        return NoRepository(f"there is no restic repository at {self._repository.address}")

    async def _start(
        self,
        arguments: Sequence[str],
        binds: Sequence[Bind] = (),
        *,
        write: Write | None = None,
        read: Read | None = None,
        gives_up: bool = False,
        successor_of: str = "",
    ) -> _Result:
        """``successor_of``: the hostname of a process that has ended, whose locks this one considers stale."""
        # restic removes a lock of its own host if it cannot see the process, and in the sandbox it sees none.
        hostname, log = successor_of or new_hostname(), None
        command = (*(_WITHOUT_PROCESS_2 if successor_of else ()), "restic", *self._options(), *arguments)
        with ExitStack() as opened:
            if self._repository.backend is Backend.SFTP:
                # restic can exit before it has passed on why ssh failed, so ssh logs to a file.
                log = opened.enter_context(tempfile.NamedTemporaryFile(dir=self._work))
                descriptor = await asyncio.to_thread(opened.enter_context, paths.opened(Path(log.name)))
                binds = (*binds, Bind(descriptor, _SSH_LOG, is_writable=True))
            sandbox = await asyncio.to_thread(self._sandbox, opened, binds, hostname)
            sandbox = replace(sandbox, is_first=bool(successor_of))
            options = sandbox.options
            if may_lock := arguments[0] in ("backup", "forget", "check") and "--no-lock" not in arguments:
                options["pass_fds"].append(record := opened.enter_context(self._owners.starting(hostname)))
                await asyncio.to_thread(os.fsync, record)
            line = await asyncio.to_thread(sandbox.command, *command)
            result = await self._execute(line, options, write, read, gives_up)
            if may_lock and (result.status in (0, _INCOMPLETE) or result.is_locked_out):
                self._owners.forget(hostname)
            if log is not None and result.status != _INCOMPLETE:
                result.errors.extend(log.read(_ERRORS_BYTES_MAX).decode(errors="replace").splitlines()[-2:])
        return result

    async def _execute(
        self, command: Sequence[str], options: Mapping[str, Any], write: Write | None, read: Read | None, gives_up: bool
    ) -> _Result:
        pipe = asyncio.subprocess.PIPE
        stdin = asyncio.subprocess.DEVNULL if write is None else pipe
        process = await asyncio.create_subprocess_exec(
            *command, stdin=stdin, stdout=pipe, stderr=pipe, limit=1 << 20, **options
        )
        assert process.stdout is not None
        output = bytearray()
        errors = asyncio.create_task(_errors_of(process, gives_up=gives_up))
        reading = asyncio.ensure_future(self._collect(process, output) if read is None else read(process.stdout))
        try:
            if write is not None:
                assert process.stdin is not None
                with suppress(ConnectionError):  # restic has failed, and says why.
                    await write(process.stdin)
                process.stdin.close()
            await reading
            return _Result(await process.wait(), bytes(output), await errors)
        finally:
            self.percents.pop(process, None)
            reading.cancel()
            kill(process)
            await asyncio.gather(reading, errors, return_exceptions=True)
            await process.communicate()

    async def _collect(self, process: asyncio.subprocess.Process, output: bytearray) -> None:
        """Read the standard output into ``output``, except the progress reports."""
        assert process.stdout is not None
        line = bytearray()
        while chunk := await process.stdout.read(1 << 16):
            for piece in chunk.splitlines(keepends=True):
                line += piece
                if not piece.endswith(b"\n"):
                    continue
                if (status := _message(line)).get("message_type") == "status":
                    self.percents[process] = 100 * float(status.get("percent_done", 0))
                else:
                    output += line
                line.clear()
            if len(output) + len(line) > OUTPUT_BYTES_MAX:
                raise DataError("restic printed too much")
        output += line

    def _sandbox(self, opened: ExitStack, binds: Sequence[Bind], hostname: str) -> Sandbox:
        own = [
            Bind(opened.enter_context(paths.opened(self._work)), "/scratch", is_writable=True),
            Bind(opened.enter_context(paths.opened(self._work / "passwd")), "/etc/passwd"),
        ]
        if self._directory is not None:
            if paths.status(self._directory) is None:
                raise self._no_repository()
            own.append(Bind(opened.enter_context(paths.opened(self._directory)), "/repository", is_writable=True))
        environment = {
            **{name: value for name, value in self._repository.variables if name not in _FILES},
            "RESTIC_REPOSITORY": self._repository.address if self._directory is None else "/repository",
            **dict.fromkeys(("HOME", "TMPDIR"), "/scratch"),
            "RESTIC_PROGRESS_FPS": "1",
        }
        return Sandbox(self._programs, (*own, *binds), self._directory is None, environment, hostname)

    def _options(self) -> list[str]:
        if self._repository.backend is Backend.SFTP:
            user, host, port = ssh_destination(self._repository.address)
            options = " ".join((f"-E {_SSH_LOG}", *(f"-o {option}" for option in _SSH_OPTIONS)))
            return ["-o", f"sftp.command=ssh -F /dev/null -i /scratch/key {options} -l {user} -p {port} -s {host} sftp"]
        return ["--cacert", "/scratch/ca.pem"] if CERTIFICATE in dict(self._repository.variables) else []


def _unix_time_s(text: str) -> int:
    return max(0, int(datetime.fromisoformat(text).timestamp()))


async def _errors_of(process: asyncio.subprocess.Process, *, gives_up: bool) -> list[str]:
    """Return the messages on standard error. With ``gives_up``, kill the process a while after the first one."""
    assert process.stderr is not None
    data, is_cut, timer = b"", False, None

    while chunk := await process.stderr.read(1 << 16):
        is_cut = is_cut or len(data) + len(chunk) > _ERRORS_BYTES_MAX
        data = (data + chunk)[-_ERRORS_BYTES_MAX:]
        if gives_up and timer is None and any(map(_error_text, data.split(b"\n")[:-1])):
            timer = asyncio.get_running_loop().call_later(OPEN_TIMEOUT_S, kill, process)
    if timer is not None:
        timer.cancel()
    messages = [text for line in data.split(b"\n") if (text := _error_text(line))]
    return ["too many errors", *messages] if is_cut else messages


def _error_text(line: bytes) -> str:
    if line.startswith(_FROM_SERVER):
        return ""
    match _message(line):
        case {"error": {"message": str(text)}} | {"message": str(text)}:
            return text
        case {"error": error, "item": str(item)}:  # Before restic 0.17, the error has only a number.
            number = re.search(r"'Err': (\d+)", str(error))
            return f"{item}: {os.strerror(int(number[1])).lower() if number else 'cannot be read'}"
    return line.decode(errors="replace").strip()


def _message(line: bytes | bytearray) -> Mapping[str, Any]:
    """Parse a line of ``--json`` output. Any other line gives an empty result."""
    start = line.find(b'{"message_type"')
    return {} if start < 0 else parse_json_object(line[start:])


def _summary(output: bytes) -> tuple[str, int]:
    for line in reversed(output.splitlines()):
        match _message(line):
            case {"message_type": "summary", "snapshot_id": str(id), "total_bytes_processed": int(size_bytes)} if id:
                return id, size_bytes
    raise DataError("restic did not report a snapshot")
