"""The plan of a take-over: which containers of Compose the slots replace, and with which data. No IO."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from gary.core.deployments.containers.take_over import anonymous_volumes
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.home_records import assign_first
from gary.core.deployments.volumes.take_over_records import TakeOver
from gary.model.identity import Generation, NodeId, Slot
from gary.runtime.other_containers import LayerFiles, OtherContainer, OtherMount
from gary.spec import Spec
from gary.spec.limits import HOST_NAME

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import ComposeContainer, TakeOverFields


@dataclass(frozen=True, slots=True)
class TakeOverPlan:
    """``containers``: all that stop, in that order. ``replaced``: the one whose data and image each slot gets.

    ``finished``: the slots that do not run again. ``left_files``: what the containers have outside their mounts, by ID.
    ``directories``: the relative paths that the host has, so that they are not uploaded.
    """

    node: NodeId
    host: str
    containers: Sequence[OtherContainer]
    replaced: Mapping[Slot, OtherContainer]
    finished: tuple[Slot, ...]
    directories: Collection[str]
    left_files: Mapping[str, LayerFiles] = field(default_factory=dict)

    @property
    def hostnames(self) -> dict[Slot, str]:
        """Programs such as RabbitMQ find their data by their hostname, so a container with data passes it on."""
        with_data = {slot: each.hostname for slot, each in self.replaced.items() if any(map(is_data, each.mounts))}
        return {slot: name for slot, name in with_data.items() if HOST_NAME.fullmatch(name)}

    @property
    def adopted(self) -> list[Slot]:
        """The slots that get anonymous volumes."""
        return [slot for slot, container in self.replaced.items() if anonymous_volumes(container)]

    def anonymous_volumes_of(self, slot: Slot) -> dict[str, str]:
        return anonymous_volumes(self.replaced[slot])

    def to_json(self) -> TakeOverFields:
        slots = {container.id: slot for slot, container in self.replaced.items()}
        containers: list[ComposeContainer] = [
            {
                "name": each.name,
                "service": each.service,
                "slot": slots.get(each.id),
                "image_id": each.image_id,
                "is_running": each.is_running,
                "has_finished": slots.get(each.id) in self.finished,
                "data": [{"target": m.target, "source": m.volume or m.path} for m in each.mounts if is_data(m)],
                "left_files": {"count": left.count, "paths": list(left.paths)},
            }
            for each in self.containers
            for left in [self.left_files.get(each.id, LayerFiles())]
        ]
        directory = self.containers[0].directory
        return {"node": self.node, "node_name": self.host, "directory": directory, "containers": containers}

    def record(self, generation: Generation, spec: Spec, draft: Draft) -> None:
        """Add the take-over to the deployment's first change.

        Like ``gary release --to``, it outranks whatever data an earlier deployment with this name has left.
        """
        containers = tuple((slot, container.name) for slot, container in self.replaced.items())
        draft.take_over(TakeOver(generation.instance, self.node, containers, finished=self.finished))
        assign_first(State(specs={generation: spec}), draft, self.replaced, self.adopted, self.node)


def is_data(mount: OtherMount) -> bool:
    return mount.is_writable and (bool(mount.volume) or not mount.path.endswith((".sock", ".socket")))
