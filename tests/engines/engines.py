"""Runs real Docker engines, one ``dockerd`` per test machine, and queries them about their containers.

A test of a single runtime needs only ``single_engine``. Queries use only the standard library, so that the tests'
observations do not depend on Gary's Docker client.
"""

from __future__ import annotations

import contextlib
import hashlib
import http.client
import io
import json
import os
import platform
import re
import shutil
import signal
import socket
import subprocess
import tarfile
import time
import types
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from tests.engines.dockers import DEFAULT, Docker
from tests.engines.namespaces import NETWORK, Machine, Process, Switch, workspace

IMAGE = "busybox:gary"
ARCHITECTURE = {"x86_64": "amd64", "aarch64": "arm64"}.get(platform.machine(), platform.machine())
POSTGRES_UID = 101
START_TIMEOUT_S = 90.0
STOP_TIMEOUT_S = 20.0
NEEDED_PROGRAMS = ("dockerd", "containerd", "iptables", "ip", "busybox", "nsenter", "unshare", "apt-get")
_NO_CONFIG: Mapping[str, Any] = types.MappingProxyType({})

# Each machine gets its own /run, which a reboot clears, and a DNS server address that refuses queries immediately. An
# unresponsive server would delay each container start by ten seconds. With systemd-resolved, resolv.conf is a symbolic
# link into /run.
MACHINE_SETUP = """
resolver=$(readlink -f /etc/resolv.conf)
mount -t tmpfs -o mode=0755 tmpfs /run
mkdir -p /run/docker /run/netns /run/wireguard /run/lock "${resolver%/*}"
echo nameserver 127.0.0.1 > /run/docker/resolv.conf
[ -e "$resolver" ] || touch "$resolver"
mount --bind /run/docker/resolv.conf "$resolver"
mount -t tmpfs tmpfs /run/netns
cat /proc/sys/kernel/random/uuid > /run/boot_id
mount --bind /run/boot_id /proc/sys/kernel/random/boot_id
"""
_ACTIVATED = ("sh", "-c", 'LISTEN_PID=$$ LISTEN_FDS=1 exec dockerd --host=fd:// "$@" 3<&0 </dev/null', "-")
UNMOUNT_BELOW = 'findmnt --list --noheadings --output TARGET | grep "^$1/" | sort -r | xargs -r umount --lazy'


def missing_for_engines() -> str:
    """Return the reason why engines cannot run on this machine, or an empty string if they can."""
    if os.geteuid() != 0:
        return "engines in network namespaces need root"
    missing = [program for program in NEEDED_PROGRAMS if shutil.which(program) is None]
    if missing:
        return f"not installed: {', '.join(missing)} (Debian: docker.io busybox-static iptables iproute2)"
    return ""


class EngineError(Exception):
    """The engine returned an error status, or did not start."""


@dataclass(frozen=True, slots=True)
class RunningContainer:
    """A container as its engine lists it."""

    id: str
    name: str
    state: str
    labels: Mapping[str, str]

    @property
    def slot(self) -> str:
        return self.labels.get("gary.slot", "")


class UnixConnection(http.client.HTTPConnection):
    """HTTP over a unix socket."""

    def __init__(self, path: Path, timeout_s: float | None = 30.0) -> None:
        super().__init__("localhost", timeout=timeout_s)
        self._path = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self.sock.settimeout(self.timeout)
        try:
            self.sock.connect(str(self._path))
        except OSError:
            self.sock.close()
            raise


def request(
    path: Path, method: str, target: str, body: bytes = b"", content_type: str = "application/json"
) -> tuple[int, bytes]:
    """Send an HTTP request to the Unix socket at ``path``, and return the status and body. Raises ``OSError``."""
    connection = UnixConnection(path, 30.0 + 2 * len(body) / 2**20)  # An image takes longer to load.
    with contextlib.closing(connection):
        connection.request(method, target, body or None, {"Content-Type": content_type})
        answer = connection.getresponse()
        return answer.status, answer.read()


class Engine:
    """One ``dockerd`` on a machine. ``directory`` holds its data across restarts of the engine and the machine.

    With ``is_socket_activated``, the socket stays open during a ``restart``, as systemd's ``docker.socket`` does.
    """

    def __init__(self, machine: Machine, directory: Path, cgroup: str, docker: Docker = DEFAULT) -> None:
        self.machine = machine
        self.docker = docker
        self._directory = directory
        self._cgroup = cgroup
        self._process: Process | None = None
        self._listener: socket.socket | None = None
        self.is_socket_activated = False
        self.settings: dict[str, object] = {}
        """More for ``daemon.json``, from the next start."""
        self.socket = directory / "docker.sock"
        self.data = directory / "data"

    @property
    def url(self) -> str:
        return f"unix://{self.socket}"

    @property
    def proc(self) -> Path:
        """The machine's ``/proc`` as seen from outside. It has the PIDs that the engine reports."""
        return self.machine.outside(Path("/proc"))

    @property
    def log(self) -> Path:
        return self._directory / "dockerd.log"

    def start(self) -> None:
        """Start ``dockerd`` and wait until it responds. Raises ``EngineError`` with the end of its log."""
        self._directory.mkdir(parents=True, exist_ok=True)
        if self.is_socket_activated and self._listener is None:
            self.socket.unlink(missing_ok=True)
            self._listener = socket.create_server(str(self.socket), family=socket.AF_UNIX, backlog=4096)
        with self.log.open("ab") as log:
            self._process = self.machine.spawn(
                [
                    *(_ACTIVATED if self._listener else ("dockerd", f"--host={self.url}")),
                    f"--data-root={self.data}",
                    "--exec-root=/run/docker/exec",
                    "--pidfile=/run/docker/dockerd.pid",
                    f"--config-file={self._configuration()}",
                    f"--cgroup-parent=/{self._cgroup}",
                    "--exec-opt=native.cgroupdriver=cgroupfs",
                    "--log-level=warn",
                ],
                log,
                self.docker.environment,
                self._listener.fileno() if self._listener else subprocess.DEVNULL,
            )
        self.wait_until_it_answers()

    def _configuration(self) -> Path:
        """Write a separate configuration file, so that the engine ignores the real /etc/docker/daemon.json."""
        path = self._directory / "daemon.json"
        defaults = {"insecure-registries": [f"{NETWORK}.0/24"], "ip6tables": False}
        path.write_text(json.dumps(defaults | self.docker.settings | self.settings))
        return path

    def wait_until_it_answers(self) -> None:
        process = self._process
        assert process is not None
        deadline = time.monotonic() + START_TIMEOUT_S
        while not self.answers():
            if process.exit_code is not None or time.monotonic() > deadline:
                raise EngineError(f"dockerd did not start; the end of its log: {self.log.read_text()[-2000:]}")
            time.sleep(0.02)  # polling interval

    def answers(self) -> bool:
        try:
            status, _ = request(self.socket, "GET", "/_ping")
        except (OSError, http.client.HTTPException):
            return False
        return status == 200

    def stop(self) -> None:
        """Shut the engine down gracefully, like ``systemctl stop docker``. It stops its containers first."""
        self._close_listener()
        self._shut_down()

    def restart(self) -> None:
        """Stop and start the engine, like ``systemctl restart docker``."""
        self._shut_down()
        self.start()

    def _close_listener(self) -> None:
        if self._listener is not None:
            self._listener.close()
            self._listener = None

    def _shut_down(self) -> None:
        if self._process is None:
            return
        self.go_on()
        self._process.send(signal.SIGTERM)
        try:
            self._process.wait(STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self._process.send(signal.SIGKILL)
            self._process.wait(STOP_TIMEOUT_S)
        self._process = None

    def reinstall(self, docker: Docker) -> None:
        """Replace the engine with ``docker``, starting from an empty disk that has only the image ``IMAGE``."""
        self.stop()
        self.machine.run(["sh", "-c", UNMOUNT_BELOW, "-", str(self._directory)])
        shutil.rmtree(self.data)
        self.docker = docker
        self.start()
        self.import_image(image_archive())

    def hang(self) -> None:
        """Freeze ``dockerd`` until ``go_on`` is called. Its containers keep running."""
        assert self._process is not None, "the engine is not running"
        self._process.freeze()

    def go_on(self) -> None:
        assert self._process is not None, "the engine is not running"
        self._process.send(signal.SIGCONT)

    def forget_swarm(self) -> None:
        """Delete the Docker Swarm state of a stopped engine."""
        assert self._process is None, "the engine is still running"
        shutil.rmtree(self.data / "swarm", ignore_errors=True)

    def gone(self) -> None:
        """Reap the ``dockerd`` process after its machine was powered off."""
        self._close_listener()
        if self._process is not None:
            self._process.wait(STOP_TIMEOUT_S)
            self._process = None

    def ask(self, method: str, target: str, body: object = None) -> Any:
        """Send a request to the engine's API and return the decoded JSON, or None. Raises ``EngineError``."""
        status, answer = request(self.socket, method, target, b"" if body is None else json.dumps(body).encode())
        if status >= 400:
            raise EngineError(f"{method} {target}: {status} {answer.decode(errors='replace').strip()}")
        return json.loads(answer) if answer.strip().startswith((b"{", b"[")) else None

    def containers(self, label: str = "", *, running: bool = True) -> list[RunningContainer]:
        """Return the containers with ``label``, sorted by name. ``running=False`` includes stopped containers."""
        filters: dict[str, list[str]] = {"label": [label]} if label else {}
        if running:
            filters["status"] = ["running"]
        found = self.ask("GET", "/containers/json?" + urlencode({"all": "1", "filters": json.dumps(filters)}))
        containers = [RunningContainer(c["Id"], c["Names"][0].lstrip("/"), c["State"], c["Labels"]) for c in found]
        return sorted(containers, key=lambda container: container.name)

    def started_at(self, container_id: str) -> str:
        """Return the start time that the engine reports for a container. It changes with every restart."""
        started: str = self.ask("GET", f"/containers/{container_id}/json")["State"]["StartedAt"]
        return started

    def environment(self, container_id: str) -> list[str]:
        """Return the container's environment as ``NAME=value`` strings."""
        found: list[str] = self.ask("GET", f"/containers/{container_id}/json")["Config"]["Env"]
        return found

    def has_created(self, label: str, since_s: float) -> bool:
        """Whether the engine created a container with ``label`` since the Unix time ``since_s``, even if removed."""
        query = {
            "since": f"{since_s:.3f}",
            "until": f"{time.time():.3f}",
            "filters": json.dumps({"type": ["container"], "event": ["create"], "label": [label]}),
        }
        status, answer = request(self.socket, "GET", "/events?" + urlencode(query))
        if status >= 400:
            raise EngineError(f"events: {status} {answer.decode(errors='replace')}")
        return bool(answer.strip())

    def volumes(self) -> list[str]:
        found = self.ask("GET", "/volumes")["Volumes"] or []
        return sorted(volume["Name"] for volume in found)

    def prune_volumes(self) -> list[str]:
        """Do what ``docker volume prune --all`` does, and return the names of the deleted volumes."""
        filters = urlencode({"filters": json.dumps({"all": ["true"]})})
        status, answer = request(self.socket, "POST", f"/volumes/prune?{filters}")
        # Before Docker 23 there is no such filter, and a prune always includes named volumes.
        pruned = json.loads(answer) if status < 400 else self.ask("POST", "/volumes/prune")
        return list(pruned["VolumesDeleted"] or ())

    def prune_system(self) -> list[str]:
        """Do what ``docker system prune --all --volumes`` does, also to named volumes. Return the deleted volumes."""
        self.ask("POST", "/containers/prune")
        self.ask("POST", "/networks/prune")
        volumes = self.prune_volumes()
        self.ask("POST", "/images/prune?" + urlencode({"filters": json.dumps({"dangling": ["false"]})}))
        return volumes

    def remove_everything(self) -> None:
        """Remove all containers and volumes, Gary's networks and staging areas, and Gary's or a registry's images."""
        for container in self.containers(running=False):
            with contextlib.suppress(EngineError):  # another removal may be in progress
                self.ask("DELETE", f"/containers/{container.id}?force=1&v=1")
        for volume in self.volumes():
            if (path := self.machine.outside(self.data / "volumes" / volume / "_data")).is_symlink():
                path.unlink()  # Docker does not remove the name of a replicated volume.
            self.ask("DELETE", f"/volumes/{volume}?force=1")
        for staging in self.data.glob(".gary-copy-*"):
            shutil.rmtree(staging)
        self.ask("POST", "/networks/prune?" + urlencode({"filters": json.dumps({"label": ["gary.network"]})}))
        for name in self.image_names():
            if name.startswith(("gary.local/", f"{NETWORK}.")):
                request(self.socket, "DELETE", f"/images/{name}?force=1")  # a digest may be removed with its tag

    def images(self) -> list[dict[str, Any]]:
        """Return the image list. With containerd's store, it fails while an image is being deleted (moby#52688)."""
        for _ in range(20):
            status, answer = request(self.socket, "GET", "/images/json")
            if status == 200:
                return json.loads(answer)
            time.sleep(0.1)  # polling interval
        raise EngineError(f"GET /images/json: {status} {answer.decode(errors='replace').strip()}")

    def image_names(self) -> list[str]:
        """Return all tags and digests."""
        listed = self.images()
        return sorted(name for image in listed for key in ("RepoTags", "RepoDigests") for name in image[key] or ())

    def import_image(
        self, archive: bytes, tag: str = IMAGE, *, above: Sequence[bytes] = (), config: Mapping[str, Any] = _NO_CONFIG
    ) -> None:
        """Load an image made of the root file system ``archive`` and the layers ``above``. It is reproducible.

        ``config`` has the defaults for its containers, such as ``Cmd`` and ``Volumes``.
        """
        saved = saved_image([archive, *above], tag, config=config)
        status, answer = request(self.socket, "POST", "/images/load?quiet=1", saved, "application/x-tar")
        if status >= 400 or b'"error"' in answer:
            raise EngineError(f"importing {tag}: {status} {answer.decode(errors='replace')}")

    def tag_image(self, tag: str, image: str = IMAGE) -> None:
        """Add a tag to an image."""
        name, _, version = _tagged(tag).rpartition(":")
        self.ask("POST", f"/images/{image}/tag?" + urlencode({"repo": name, "tag": version}))

    def remove_tag(self, tag: str) -> None:
        self.ask("DELETE", f"/images/{tag}")


def _tagged(name: str) -> str:
    return name if ":" in name.rpartition("/")[2] else f"{name}:latest"


def tar_of(files: Mapping[str, bytes]) -> bytes:
    """Return a tar archive of ``files``, which can be used as a layer."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))
    return buffer.getvalue()


def digest_of(content: bytes) -> str:
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


def configuration_of(
    layers: Sequence[bytes], architecture: str = ARCHITECTURE, config: Mapping[str, Any] = _NO_CONFIG
) -> bytes:
    """Return a minimal image configuration for ``layers``."""
    created = {"created": "2024-01-01T00:00:00Z"}
    contents = {"type": "layers", "diff_ids": [digest_of(layer) for layer in layers]}
    fields = {"architecture": architecture, "os": "linux", "config": {**config}, "history": [created] * len(layers)}
    return json.dumps({**created, **fields, "rootfs": contents}).encode()


def saved_image(
    layers: Sequence[bytes], tag: str, architecture: str = ARCHITECTURE, config: Mapping[str, Any] = _NO_CONFIG
) -> bytes:
    """Return an image archive in the format of ``docker save``."""
    configuration = configuration_of(layers, architecture, config)
    name = f"{hashlib.sha256(configuration).hexdigest()}.json"
    files = {f"{index}/layer.tar": layer for index, layer in enumerate(layers)}
    manifest = [{"Config": name, "RepoTags": [_tagged(tag)], "Layers": list(files)}]
    return tar_of({**files, name: configuration, "manifest.json": json.dumps(manifest).encode()})


def image_archive(*installed: str) -> bytes:
    """Return a tar archive of a root file system with busybox and a link for each of its applets.

    ``installed`` adds files from this machine: programs by name or path, with the libraries that they need, and other
    files and directories by path.
    """
    busybox = shutil.which("busybox")
    assert busybox is not None
    programs = subprocess.run([busybox, "--list"], capture_output=True, text=True, check=True).stdout.split()
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w", dereference=True) as archive:
        for directory in ("bin", "etc", "tmp", "data"):
            entry = tarfile.TarInfo(directory)
            entry.type, entry.mode = tarfile.DIRTYPE, 0o1777 if directory == "tmp" else 0o755
            archive.addfile(entry)
        content = Path(busybox).read_bytes()
        binary = tarfile.TarInfo("bin/busybox")
        binary.size, binary.mode = len(content), 0o755
        archive.addfile(binary, io.BytesIO(content))
        for program in sorted(set(programs) - {"busybox"}):
            link = tarfile.TarInfo(f"bin/{program}")
            link.type, link.linkname, link.mode = tarfile.SYMTYPE, "busybox", 0o777
            archive.addfile(link)
        users = b"root:x:0:0:root:/:/bin/sh\nnobody:x:65534:65534:nobody:/:/bin/sh\n"
        users += f"postgres:x:{POSTGRES_UID}:65534:postgres:/:/bin/sh\n".encode()
        groups = b"root:x:0:\nnobody:x:65534:\nnogroup:x:65534:\n"
        for name, lines in (("passwd", users), ("group", groups)):
            entry = tarfile.TarInfo(f"etc/{name}")
            entry.size, entry.mode = len(lines), 0o644
            archive.addfile(entry, io.BytesIO(lines))
        for path in (path for path in installed if path.startswith("/") and shutil.which(path)):
            link = tarfile.TarInfo(f"bin/{Path(path).name}")
            link.type, link.linkname, link.mode = tarfile.SYMTYPE, path, 0o777
            archive.addfile(link)
        for path in sorted({path for one in installed for path in _with_libraries(one)}):
            archive.add(path)
    return buffer.getvalue()


def _with_libraries(installed: str) -> list[str]:
    """Return the paths of a program, its shared libraries and the dynamic linker. Other paths are returned as is."""
    path = shutil.which(installed)
    if path is None:
        assert Path(installed).exists(), f"{installed} is not installed"
        return [installed]
    loaded = subprocess.run(["ldd", path], capture_output=True, text=True, check=False)  # fails for a static program
    return [path, *re.findall(r"(/\S+) \(0x", loaded.stdout)]


@contextlib.contextmanager
def single_engine(docker: Docker = DEFAULT) -> Iterator[Engine]:
    """Yield one engine on its own machine, with the image ``IMAGE``, and remove everything afterwards.

    Bridge networking works, but published ports are reachable only inside the machine.
    """
    with workspace() as directory:
        switch, machine = Switch(), Machine(MACHINE_SETUP)
        try:
            switch.start()
            machine.power_on()
            switch.plug_in(machine, 1)
            engine = Engine(machine, directory / "engine", directory.name, docker)
            engine.start()
            engine.import_image(image_archive())
            yield engine
        finally:
            machine.power_off()
            switch.stop()
