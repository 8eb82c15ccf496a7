"""The user's own engine, by way of the command ``docker``, which knows where that is and how to be let in."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import subprocess
from collections.abc import Collection, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import cached_property
from typing import IO, Final

from gary.cli.terminal import say
from gary.errors import CommandError, ErrorCode
from gary.spec import Pin, Variant
from gary.transfer import api_versions
from gary.transfer.archives import ArchiveError, survey
from gary.transfer.image_identity import exact_name, id_in, pin_of

ANSWER_TIMEOUT_S: Final = 15.0
_LOOKS_AT_ONCE: Final = 8
_ENGINE_HINT: Final = "start it, or name another in DOCKER_HOST; 'docker version' has to work"


class Docker:
    """Its methods raise ``CommandError``."""

    def __init__(self) -> None:
        self._engine_ids: dict[str, str] = {}
        """The engine's ids of the variants that ``look`` has found, by the digests of their configurations."""

    @cached_property
    def is_installed(self) -> bool:
        return shutil.which("docker") is not None

    @cached_property
    def has_buildx(self) -> bool:
        return _ask("buildx", "version").returncode == 0

    @cached_property
    def platform(self) -> str:
        """The engine's own."""
        done = _ask("version", "--format", "{{.Server.Os}}/{{.Server.Arch}}")
        if done.returncode:
            raise CommandError(ErrorCode.UNAVAILABLE, f"no engine can build here: {done.stderr.strip()}", _ENGINE_HINT)
        return done.stdout.strip()

    @cached_property
    def _environment(self) -> dict[str, str]:
        """For commands whose output is read here: it caps the API version, unless the user has chosen one."""
        done = _ask("version", "--format", "{{.Client.APIVersion}} {{.Server.MinAPIVersion}}")
        newest, _, oldest = done.stdout.strip().partition(" ")
        try:
            version = api_versions.negotiate({"ApiVersion": newest, "MinAPIVersion": oldest})
        except ValueError:  # No engine answers, or the command is Podman's, which has no such versions.
            return dict(os.environ)
        return {"DOCKER_API_VERSION": version, **os.environ}

    def at_hand(self, names: Collection[str]) -> dict[str, Pin]:
        """What those of the names mean that the engine has. Who has no engine has none, and needs none to deploy."""
        if not self.is_installed:
            return {}
        try:
            with ThreadPoolExecutor(_LOOKS_AT_ONCE) as pool:
                return {name: pin for name, pin in zip(names, pool.map(self.look, names), strict=True) if pin}
        except CommandError as error:
            say(f"warning: the images of this machine do not count: {error.message}")
            return {}

    def look(self, name: str) -> Pin | None:
        """What a name or an id means now; None if the engine has no such image, or cannot export it."""
        done = _ask("image", "inspect", exact_name(name), environment=self._environment)
        if done.returncode:
            return None
        try:
            inspected, *_ = json.loads(done.stdout)
            if id := id_in(inspected):
                pin: Pin | None = pin_of(name, inspected, id)
            else:
                # In the containerd store only an export shows the digests of the configurations.
                with self._saved(inspected["Id"]) as stream:
                    pin = survey(stream, inspected["Id"]).pin(name, inspected)
        except (ValueError, LookupError, ArchiveError) as error:
            message = f"what docker says of {name} cannot be read: {error}"
            raise CommandError(ErrorCode.UNAVAILABLE, message, "build or pull it again") from error
        if pin is None:
            say(f"warning: docker cannot export {name}, because it lacks some layers; the members are asked for it")
            return None
        self._engine_ids.update((variant.id, inspected["Id"]) for variant in pin.variants)
        return pin

    def is_known_as(self, variant: Variant, id: str) -> bool:
        """Whether ``id`` is the digest of the configuration of a variant that ``look`` found, or the engine's id."""
        return f"sha256:{id.removeprefix('sha256:')}" in (variant.id, self._engine_ids[variant.id])

    def saved(self, variant: Variant) -> contextlib.AbstractContextManager[IO[bytes]]:
        """The archive of a variant that ``look`` has found, whatever has become of its name since.

        It need not be read to its end. If it breaks off, docker tells the user why.
        """
        return self._saved(self._engine_ids[variant.id])

    @contextlib.contextmanager
    def _saved(self, id: str) -> Iterator[IO[bytes]]:
        """By id, because ``docker save NAME`` exports all tags of that name."""
        words = ["docker", "save", id]
        with subprocess.Popen(
            words, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, env=self._environment
        ) as process:
            assert process.stdout is not None
            try:
                yield process.stdout
            finally:
                process.kill()


def _ask(*words: str, environment: Mapping[str, str] | None = None) -> subprocess.CompletedProcess[str]:
    try:
        return subprocess.run(
            ["docker", *words],
            input="",
            capture_output=True,
            errors="replace",
            timeout=ANSWER_TIMEOUT_S,
            check=False,
            env=environment,
        )
    except subprocess.TimeoutExpired as error:
        message = f"the engine here did not answer within {ANSWER_TIMEOUT_S:g} s"
        raise CommandError(ErrorCode.TIMEOUT, message, _ENGINE_HINT) from error
    except OSError as error:
        message = f"docker cannot be run: {error.strerror}"
        raise CommandError(ErrorCode.UNAVAILABLE, message, "install it again") from error
