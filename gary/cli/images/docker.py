"""The user's own engine, by way of the command ``docker``, which knows where that is and how to be let in."""

from __future__ import annotations

import contextlib
import json
import shutil
import subprocess
from collections.abc import Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import cached_property
from typing import IO, Final

from gary.cli.terminal import say
from gary.content.archives import ArchiveError, survey
from gary.content.identity import id_in, pin_of
from gary.errors import CommandError, ErrorCode
from gary.spec import Pin

ANSWER_TIMEOUT_S: Final = 15.0
_LOOKS_AT_ONCE: Final = 8
_ENGINE_HINT: Final = "start it, or name another in DOCKER_HOST; 'docker version' has to work"


class Docker:
    """Its methods raise ``CommandError``."""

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
        done = _ask("image", "inspect", name)
        if done.returncode:
            return None
        try:
            inspected, *_ = json.loads(done.stdout)
            if id := id_in(inspected):
                return pin_of(name, inspected, id)
            # In containerd's store only an export shows the digests of the configurations.
            with self.saved(name) as stream:
                return survey(stream).pin(name, inspected)
        except (ValueError, LookupError, ArchiveError) as error:
            message = f"what docker says of {name} cannot be read: {error}"
            raise CommandError(ErrorCode.UNAVAILABLE, message, "build or pull it again") from error

    @contextlib.contextmanager
    def saved(self, name: str) -> Iterator[IO[bytes]]:
        """The image as an archive, which need not be read to its end. If it breaks off, docker tells the user why."""
        with subprocess.Popen(["docker", "save", name], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as process:
            assert process.stdout is not None
            try:
                yield process.stdout
            finally:
                process.kill()


def _ask(*words: str) -> subprocess.CompletedProcess[str]:
    try:
        return subprocess.run(
            ["docker", *words], input="", capture_output=True, errors="replace", timeout=ANSWER_TIMEOUT_S, check=False
        )
    except subprocess.TimeoutExpired as error:
        message = f"the engine here did not answer within {ANSWER_TIMEOUT_S:g} s"
        raise CommandError(ErrorCode.TIMEOUT, message, _ENGINE_HINT) from error
    except OSError as error:
        message = f"docker cannot be run: {error.strerror}"
        raise CommandError(ErrorCode.UNAVAILABLE, message, "install it again") from error
