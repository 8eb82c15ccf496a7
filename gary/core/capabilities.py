"""What a node's engine can run: for which platforms, with which runtimes, whether with GPUs. Pure."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from gary.runtime.base import Capacity
from gary.spec import Service
from gary.spec.platforms import platform

GPU_RUNTIMES = ("nvidia", "amd")
LABELS_MAX = 32
LABEL_LENGTH_MAX = 256
"""Of an engine's labels a node publishes only so many, and none that is longer with its value."""
_SHIM = "io.containerd."
"""An engine finds a runtime with such a name by itself, without having it in its list."""
_ALSO = {
    "linux/amd64": ("linux/386",),
    "linux/arm/v7": ("linux/arm/v6", "linux/arm/v5"),
    "linux/arm/v6": ("linux/arm/v5",),
}


@dataclass(frozen=True, slots=True)
class Capabilities:
    """``platform``: the engine's own, as ``linux/amd64``. ``runtimes``: the engine's, as ``runc``. Both are empty while
    they are not known. ``emulates``: further platforms that it runs.
    """

    platform: str = ""
    runtimes: tuple[str, ...] = ()
    has_gpus: bool = False
    labels: tuple[tuple[str, str], ...] = ()
    emulates: tuple[str, ...] = ()

    @property
    def os(self) -> str:
        return self.platform.partition("/")[0]

    @property
    def architecture(self) -> str:
        return self.platform.partition("/")[2].partition("/")[0]

    def runs(self, wanted: str) -> bool:
        """Whether it runs images for that platform. Only the parts count that both name."""
        own = (self.platform, *_ALSO.get(self.platform, ()), *self.emulates)
        return any(all(a == b for a, b in zip(one.split("/"), wanted.split("/"), strict=False)) for one in own)

    def lack(self, platforms: Collection[str], runtime: str, *, gpus: bool) -> str | None:
        """What it lacks for a container that needs that; None: nothing. One of ``platforms`` will do."""
        if platforms and not any(map(self.runs, platforms)):
            return f"its platform is {self.platform or 'unknown'}, not {' or '.join(sorted(platforms))}"
        if runtime and self.runtimes and runtime not in self.runtimes and not runtime.startswith(_SHIM):
            return f"its engine has no runtime {runtime}"
        return "its engine has no GPUs" if gpus and not self.has_gpus else None


def capabilities_of(engine: Capacity | None, emulates: Sequence[str], has_gpus: bool | None) -> Capabilities:
    """``engine`` None: none has answered yet. ``has_gpus`` None: it has some if it has a runtime for them."""
    if engine is None:
        return Capabilities()
    try:
        own = platform(f"{engine.os or 'linux'}/{engine.architecture}")
    except ValueError:
        own = ""  # A runtime need not know its architecture.
    return Capabilities(
        own,
        tuple(name for name in engine.runtimes if not name.startswith(_SHIM)),
        any(name in GPU_RUNTIMES for name in engine.runtimes) if has_gpus is None else has_gpus,
        tuple(label for label in engine.labels if sum(map(len, label)) <= LABEL_LENGTH_MAX)[:LABELS_MAX],
        tuple(emulates),
    )


def needs_gpus(service: Service) -> bool:
    """What is asked of the driver ``cdi`` takes no runtime: only the engine can tell whether it is there."""
    requests = (one for one in service.device_requests if one.driver != "cdi")
    return any(one.driver in GPU_RUNTIMES or "gpu" in one.capabilities for one in requests)
