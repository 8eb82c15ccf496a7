"""Inspect the images and containers of the user's Docker engine, and export images, by running the ``docker`` command.

The command already knows the engine's address and credentials.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import socket
import subprocess
from collections.abc import Collection, Iterator, Mapping
from functools import cached_property
from typing import IO, TYPE_CHECKING, Any, Final

from gary.cli.terminal import print_stderr
from gary.docker_client import api_versions
from gary.model.errors import CommandError, ErrorCode
from gary.spec import Pin, Variant
from gary.transfer.images.image_identity import exact_name, id_in, pin_of

if TYPE_CHECKING:
    from gary.runtime.other_containers import OtherContainer
    from gary.transfer.images.archives import ArchiveSummary

ANSWER_TIMEOUT_S: Final = 15.0
_PARALLEL_INSPECTS: Final = 8
_ENGINE_HINT: Final = "start Docker, or set DOCKER_HOST to another engine, so that 'docker version' works"


class Docker:
    """A wrapper for the ``docker`` command on the user's machine. Its methods raise ``CommandError``.

    ``connection``: one from ``connect_early``, for a single call of ``local_images``.
    """

    def __init__(self, connection: socket.socket | None = None) -> None:
        self._connection = connection
        self._engine_ids: dict[str, str] = {}
        """Maps the config digest of each image that ``look`` found to Docker's ID for that image."""

    @cached_property
    def is_installed(self) -> bool:
        return shutil.which("docker") is not None

    @cached_property
    def has_buildx(self) -> bool:
        return _run_docker("buildx", "version").returncode == 0

    @cached_property
    def platform(self) -> str:
        """Return the Docker engine's native platform, such as ``linux/amd64``."""
        done = _run_docker("version", "--format", "{{.Server.Os}}/{{.Server.Arch}}")
        if done.returncode:
            raise CommandError(
                ErrorCode.UNAVAILABLE,
                f"cannot build images: Docker is not available: {done.stderr.strip()}",
                _ENGINE_HINT,
            )
        return done.stdout.strip()

    @cached_property
    def _environment(self) -> dict[str, str]:
        """Return the environment for ``docker`` commands whose output Gary parses.

        It limits the API version to one that Gary supports, unless the user has set ``DOCKER_API_VERSION``.
        """
        done = _run_docker("version", "--format", "{{.Client.APIVersion}} {{.Server.MinAPIVersion}}")
        newest, _, oldest = done.stdout.strip().partition(" ")
        try:
            version = api_versions.negotiate({"ApiVersion": newest, "MinAPIVersion": oldest})
        except ValueError:  # Docker is down, or the command is Podman, which reports no API versions.
            return dict(os.environ)
        return {"DOCKER_API_VERSION": version, **os.environ}

    @cached_property
    def _info(self) -> Mapping[str, Any]:
        done = _run_docker("info", "--format", "{{json .}}", environment=self._environment)
        return {} if done.returncode else dict(json.loads(done.stdout))

    def local_images(self, names: Collection[str]) -> dict[str, Pin]:
        """Return the IDs and platforms of those images in ``names`` that exist in the local Docker engine.

        The result is empty if Docker is not installed or fails, because a deploy does not require it.
        """
        if not names or not self.is_installed:
            return {}
        try:
            return {name: pin for name, pin in self._look_at_all(names).items() if pin}
        except CommandError as error:
            print_stderr(f"warning: ignoring this machine's local images: {error.message}")
            return {}

    def running_containers(self) -> list[OtherContainer]:
        """Return the containers that run on this machine. There are none if Docker is not installed or not running."""
        from gary.runtime.other_containers import parse_container

        if not self.is_installed:
            return []
        try:
            ids = _run_docker("ps", "--quiet").stdout.split()
            # It fails if a container has just been removed, but still describes the others.
            inspected = _run_docker("container", "inspect", *ids, environment=self._environment).stdout if ids else "[]"
            return [parse_container(each) for each in json.loads(inspected)]
        except (CommandError, ValueError, LookupError, TypeError) as error:
            print_stderr(f"warning: cannot check this machine's containers: {error}")
            return []

    def _look_at_all(self, names: Collection[str]) -> dict[str, Pin | None]:
        from concurrent.futures import ThreadPoolExecutor  # Imported late, because it loads ``logging``.

        with ThreadPoolExecutor(_PARALLEL_INSPECTS) as pool:
            if (images := self._inspect_through_api(names)) is None:
                return dict(zip(names, pool.map(self.look, names), strict=True))
            return dict(zip(images, pool.map(self._pin, images, images.values()), strict=True))

    def _inspect_through_api(self, names: Collection[str]) -> dict[str, Mapping[str, Any]] | None:
        """Inspect those images that exist over one connection, because a run of ``docker`` takes longer than a request.

        Return None if that does not work, or if the engine is Podman, whose command may use another store than its API.
        """
        from gary.docker_client.client import ConnectedEngine, EngineError
        from gary.docker_client.dialing import through_docker

        try:
            with self._connection or through_docker(stderr=subprocess.DEVNULL) as connection:
                engine = ConnectedEngine(connection, ANSWER_TIMEOUT_S)
                if engine.is_podman:
                    return None
                images = {name: image for name in names if (image := engine.inspect_image(exact_name(name)))}
                if not all(map(id_in, images.values())):  # ``docker info`` would also run every installed plugin.
                    self._info = engine.info()
        except (OSError, EngineError) as error:
            if isinstance(error.__cause__, TimeoutError):
                raise _timeout_error() from error
            return None
        return images

    def look(self, name: str) -> Pin | None:
        """Resolve an image name or ID in the local engine. Return None if it is missing or cannot be exported."""
        done = _run_docker("image", "inspect", exact_name(name), environment=self._environment)
        if done.returncode:
            return None
        try:
            inspected, *_ = json.loads(done.stdout)
        except ValueError as error:
            raise _parse_error(name, error) from error
        return self._pin(name, inspected)

    def _pin(self, name: str, inspected: Mapping[str, Any]) -> Pin | None:
        from gary.transfer.images.archives import ArchiveError  # Most deploys on a node let its agent look.

        try:
            if id := id_in(inspected):
                pin: Pin | None = pin_of(name, inspected, id)
            else:
                pin = self._summarize(inspected).pin(name, inspected)
        except (ValueError, LookupError, ArchiveError) as error:
            raise _parse_error(name, error) from error
        if pin is None:
            print_stderr(
                f"warning: Docker cannot export {name} because some layers are missing; looking for it on the "
                "cluster's nodes"
            )
            return None
        self._engine_ids.update((variant.id, inspected["Id"]) for variant in pin.variants)
        return pin

    def _summarize(self, inspected: Mapping[str, Any]) -> ArchiveSummary:
        """Find the config digests of an image in the containerd store, which ``docker inspect`` does not report."""
        from gary.transfer.images.archives import summarize_archive
        from gary.transfer.images.engine_files import EngineFiles

        if summary := EngineFiles(self._info).summarize(inspected):
            return summary
        with self._export(inspected["Id"]) as stream:
            return summarize_archive(stream, inspected["Id"])

    def is_known_as(self, variant: Variant, id: str) -> bool:
        """Whether ``id`` is the config digest or Docker's image ID of ``variant``, an image that ``look`` found."""
        return f"sha256:{id.removeprefix('sha256:')}" in (variant.id, self._engine_ids[variant.id])

    def require(self, name: str, variant: Variant) -> None:
        """Make sure that ``look`` has found ``variant``, which may be known only from the agent."""
        if variant.id not in self._engine_ids:
            self.look(name)
        if variant.id not in self._engine_ids:
            message = f"cannot upload {name}: the image has changed during the deploy"
            raise CommandError(ErrorCode.CONFLICT, message, "run the command again")

    def saved(self, variant: Variant) -> contextlib.AbstractContextManager[IO[bytes]]:
        """Open the ``docker save`` stream of an image that ``look`` found, even if its tag has moved since.

        The caller may stop reading early. If the export fails, ``docker`` prints the reason on stderr.
        """
        return self._export(self._engine_ids[variant.id])

    @contextlib.contextmanager
    def _export(self, id: str) -> Iterator[IO[bytes]]:
        """Run ``docker save`` and yield its output. It takes an ID, because a name would export all of its tags."""
        command = ["docker", "save", id]
        with subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, env=self._environment
        ) as process:
            assert process.stdout is not None
            try:
                yield process.stdout
            finally:
                process.kill()


def _parse_error(name: str, error: Exception) -> CommandError:
    message = f"cannot parse Docker's data for image {name}: {error}"
    return CommandError(ErrorCode.UNAVAILABLE, message, "build or pull the image again")


def _timeout_error() -> CommandError:
    message = f"the local Docker engine did not respond within {ANSWER_TIMEOUT_S:g} s"
    return CommandError(ErrorCode.TIMEOUT, message, _ENGINE_HINT)


def _run_docker(*arguments: str, environment: Mapping[str, str] | None = None) -> subprocess.CompletedProcess[str]:
    try:
        return subprocess.run(
            ["docker", *arguments],
            input="",
            capture_output=True,
            errors="replace",
            timeout=ANSWER_TIMEOUT_S,
            check=False,
            env=environment,
        )
    except subprocess.TimeoutExpired as error:
        raise _timeout_error() from error
    except OSError as error:
        message = f"cannot run docker: {error.strerror}"
        raise CommandError(ErrorCode.UNAVAILABLE, message, "reinstall Docker") from error
