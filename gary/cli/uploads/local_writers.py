"""Refuse to upload data that a container on the user's machine is writing. The copy would mix old and new files."""

from __future__ import annotations

from collections.abc import Container
from dataclasses import replace

from gary.cli.images.docker import Docker
from gary.model.errors import CommandError, ErrorCode
from gary.runtime.other_containers import OtherContainer, is_instance
from gary.spec import Spec
from gary.spec.files import shown_path
from gary.spec.host_data import written_data
from gary.text.shell_commands import shell_command

_DESKTOP_PREFIX = "/host_mnt"
"""Docker Desktop may report a path of the user's machine below this directory of its virtual machine."""


def check_not_written(spec: Spec, uploaded: Container[str]) -> None:
    """Raise ``CommandError`` if another instance of a service writes to one of the ``uploaded`` relative paths."""
    for container in map(_with_own_paths, Docker().running_containers()):
        for service in spec.services:
            shared = [
                each for each in container.shared_with(spec.name, written_data(service)) if each.beside in uploaded
            ]
            if shared and is_instance(container, spec.name, service):
                path = shown_path(shared[0].beside)
                message = f"cannot upload {path}: the container {container.name} on this machine is writing to it"
                stop = shell_command("docker stop {}", container.name)
                raise CommandError(ErrorCode.REFUSED, message, f"nothing was deployed; first run: {stop}")


def _with_own_paths(container: OtherContainer) -> OtherContainer:
    mounts = (replace(mount, real_path=mount.path.removeprefix(_DESKTOP_PREFIX)) for mount in container.mounts)
    return replace(container, mounts=tuple(mounts))
