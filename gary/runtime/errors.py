"""The exceptions of container runtimes. ``str(error)`` is shown to users as the reason why a replica is not running.

A runtime raises no other exceptions. It translates errors of the engine, of sockets and of the disk into these.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum


class RuntimeFailure(Exception):
    """Base class for failed runtime operations. The operation changed nothing, unless a subclass says otherwise."""


class UnknownRuntime(RuntimeFailure):
    """No runtime with the requested name is installed."""

    def __init__(self, name: str, installed: Sequence[str]) -> None:
        super().__init__(f"unknown runtime {name!r}; installed runtimes: {', '.join(installed) or 'none'}")
        self.name = name
        self.installed = tuple(installed)


class EngineUnavailable(RuntimeFailure):
    """The container engine is unreachable or timed out. The operation may or may not have taken effect; retry it."""

    _SYMPTOM = "does not answer"

    def __init__(self, runtime: str, detail: str) -> None:
        super().__init__(f"the {runtime} engine {self._SYMPTOM}: {detail}")
        self.runtime = runtime
        self.detail = detail


class ImageMissing(RuntimeFailure):
    """The image is not on this host and cannot be pulled. ``detail`` is the cause, usually the engine's message."""

    def __init__(self, image: str, detail: str) -> None:
        super().__init__(f"the image {image!r} is not on this host and cannot be pulled: {detail}")
        self.image = image
        self.detail = detail


class RegistryTrouble(StrEnum):
    """The kinds of registry errors. Each value is part of the message of a ``RegistryFailure``.

    Only the message is sent to other nodes, which search it for these values. They must not change within a format.
    """

    OUT_OF_REACH = "the registry is out of reach"
    LOGIN_REFUSED = "the registry refuses access"
    NO_IMAGE = "the registry has no such image"
    NO_PLATFORM = "the registry has no image for this platform"

    @classmethod
    def of(cls, reason: str) -> RegistryTrouble | None:
        """Return the kind of registry error that the error message ``reason`` contains, or None."""
        return next((trouble for trouble in cls if trouble in reason), None)


_HINTS = {
    RegistryTrouble.OUT_OF_REACH: "try 'docker pull' on that host",
    RegistryTrouble.LOGIN_REFUSED: "check the image name, and run 'docker login' on the machine that you deploy from",
    RegistryTrouble.NO_IMAGE: "check the image name and tag",
    RegistryTrouble.NO_PLATFORM: "build the image for this platform, or place the service on another node",
}


class RegistryFailure(RuntimeFailure):
    """Looking up or pulling an image at its registry failed. ``detail`` is the engine's message without credentials."""

    def __init__(self, image: str, trouble: RegistryTrouble, detail: str) -> None:
        super().__init__(f"{image}: {trouble} ({detail}); {_HINTS[trouble]}")
        self.image = image
        self.trouble = trouble
        self.detail = detail


class NameTaken(RuntimeFailure):
    """The container name is used by a container that this replica does not own. That container was left untouched."""

    def __init__(self, name: str) -> None:
        super().__init__(f"the name {name!r} is already in use by another container on this host")
        self.name = name


class PortTaken(RuntimeFailure):
    """A host port that the service publishes is already in use. The new container has been removed."""

    def __init__(self, detail: str) -> None:
        super().__init__(f"a published host port is already in use: {detail}")
        self.detail = detail


class StartRefused(RuntimeFailure):
    """The runtime cannot start the container, for the reason in ``detail``. The new container has been removed."""

    def __init__(self, detail: str) -> None:
        super().__init__(f"cannot start the container: {detail}")
        self.detail = detail


class VolumeMissing(StartRefused):
    """An external volume does not exist on this host. Gary does not create it, because that would hide missing data."""

    def __init__(self, name: str) -> None:
        super().__init__(
            f"the external volume {name!r} is not on this host; create it with its data, or remove 'external' from "
            "the Compose file to start with an empty volume"
        )
        self.name = name


class VolumeKept(RuntimeFailure):
    """A volume could not be removed, for the reason in ``detail``."""

    def __init__(self, name: str, detail: str) -> None:
        super().__init__(f"cannot remove the volume {name!r}: {detail}")
        self.name = name
        self.detail = detail


class StopFailed(RuntimeFailure):
    """A container could not be stopped or removed, for the reason in ``detail``. It may still be running; retry."""

    def __init__(self, detail: str) -> None:
        super().__init__(f"cannot stop the container: {detail}")
        self.detail = detail


class LogUnreadable(RuntimeFailure):
    """The engine is reachable but cannot return the container's log, for the reason in ``detail``."""

    def __init__(self, detail: str) -> None:
        super().__init__(f"cannot read the container's log: {detail}")
        self.detail = detail


class ContainerMissing(RuntimeFailure):
    """The container with the given id does not exist, or has been removed."""

    def __init__(self, container_id: str) -> None:
        super().__init__(f"there is no container {container_id!r} on this host")
        self.container_id = container_id
