"""The runtime for Docker and Podman. Start at ``runtime``."""

from typing import TYPE_CHECKING

__all__ = ["DockerRuntime"]

if TYPE_CHECKING:
    from gary.runtime.docker.runtime import DockerRuntime
else:

    def __getattr__(name: str) -> type:
        """Import the runtime on first use. It loads aiodocker, which the users of the pure modules here do not need."""
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from gary.runtime.docker.runtime import DockerRuntime

        return DockerRuntime
