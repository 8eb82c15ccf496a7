"""A blocking client for the API of Docker and Podman, with ``exec``. It needs only the standard library."""

from pathlib import Path
from typing import Final

SYSTEM_CONTAINERD: Final = Path("/var/lib/containerd")
"""Where the images are if Docker uses the system's containerd."""
