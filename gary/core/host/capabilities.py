"""Describe what a node's container engine supports: platforms, runtimes and GPUs. No IO."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from gary.spec import Service
from gary.spec.floating_addresses import is_in_subnets
from gary.spec.platforms import platform

if TYPE_CHECKING:
    from gary.runtime.base import Capacity

GPU_RUNTIMES = ("nvidia", "amd")
LABELS_MAX = 32
LABEL_LENGTH_MAX = 256
"""A node publishes at most ``LABELS_MAX`` engine labels, and skips any whose key and value together are longer than
this.
"""
_SHIM = "io.containerd."
"""The prefix of containerd shim runtimes, which the engine can use without listing them."""
_COMPATIBLE_PLATFORMS = {
    "linux/amd64": ("linux/386",),
    "linux/arm/v7": ("linux/arm/v6", "linux/arm/v5"),
    "linux/arm/v6": ("linux/arm/v5",),
}


@dataclass(frozen=True, slots=True)
class Capabilities:
    """The features of a node's container engine.

    ``platform`` is the native platform, such as ``linux/amd64``. ``runtimes`` are OCI runtimes, such as ``runc``. Both
    are empty while unknown. ``emulates`` lists further platforms that the engine can run. ``subnets``: those in
    which the host can hold a floating address. ``api_version`` and ``network_limits``: see ``Capacity``.
    """

    platform: str = ""
    runtimes: tuple[str, ...] = ()
    has_gpus: bool = False
    labels: tuple[tuple[str, str], ...] = ()
    emulates: tuple[str, ...] = ()
    subnets: tuple[str, ...] = ()
    api_version: tuple[int, int] = (0, 0)
    network_limits: tuple[str, ...] = ()

    @property
    def os(self) -> str:
        return self.platform.partition("/")[0]

    @property
    def architecture(self) -> str:
        return self.platform.partition("/")[2].partition("/")[0]

    def runs(self, wanted: str) -> bool:
        """Whether the engine runs images for the platform ``wanted``. Only the parts that both specify are compared."""
        own = (self.platform, *_COMPATIBLE_PLATFORMS.get(self.platform, ()), *self.emulates)
        return any(
            all(a == b for a, b in zip(candidate.split("/"), wanted.split("/"), strict=False)) for candidate in own
        )

    def lack(self, platforms: Collection[str], runtime: str, *, gpus: bool) -> str | None:
        """Return why the engine cannot run a container with these requirements, or None if it can.

        The engine must support at least one of ``platforms``.
        """
        if platforms and not any(map(self.runs, platforms)):
            return f"the node's platform is {self.platform or 'unknown'}, not {' or '.join(sorted(platforms))}"
        if runtime and self.runtimes and runtime not in self.runtimes and not runtime.startswith(_SHIM):
            return f"the node's container engine has no runtime named {runtime}"
        return "the node's container engine has no GPUs" if gpus and not self.has_gpus else None

    def lack_of_subnet(self, addresses: Iterable[str]) -> str | None:
        outside = next((address for address in addresses if not is_in_subnets(address, self.subnets)), None)
        return outside and f"the host is not in the subnet of {outside}"


def capabilities_of(engine: Capacity | None, emulates: Sequence[str], has_gpus: bool | None) -> Capabilities:
    """Derive a node's capabilities from the information that its container engine reports.

    ``engine`` is None if no engine has responded yet. If ``has_gpus`` is None, GPUs are assumed if the engine has a GPU
    runtime.
    """
    if engine is None:
        return Capabilities()
    try:
        own = platform(f"{engine.os or 'linux'}/{engine.architecture}")
    except ValueError:
        own = ""  # Not every runtime reports its architecture.
    return Capabilities(
        own,
        tuple(name for name in engine.runtimes if not name.startswith(_SHIM)),
        any(name in GPU_RUNTIMES for name in engine.runtimes) if has_gpus is None else has_gpus,
        tuple(label for label in engine.labels if sum(map(len, label)) <= LABEL_LENGTH_MAX)[:LABELS_MAX],
        tuple(emulates),
        api_version=engine.api_version,
        network_limits=engine.network_limits,
    )


def needs_gpus(service: Service) -> bool:
    """Whether ``service`` needs a GPU runtime. CDI device requests do not count: only the engine can check those."""
    requests = (request for request in service.device_requests if request.driver != "cdi")
    return any(request.driver in GPU_RUNTIMES or "gpu" in request.capabilities for request in requests)
