"""A spec with all that goes along with it, ready for a deploy."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from gary.cli.client import Answer, Client
from gary.cli.exits import BadInput
from gary.cli.mounts.payload_spool import PayloadSpool
from gary.cli.mounts.relative_mounts import RelativeMounts
from gary.cli.mounts.secret_values import with_values
from gary.cli.mounts.tar_archives import CannotUpload
from gary.cli.output.sizes import format_size
from gary.cli.terminal import working
from gary.compose import Application, values
from gary.formats import FIRST
from gary.spec import Mount, NewDirectory, Partition, Payload, Service, Spec, sources, to_json
from gary.spec.data import UNKNOWN
from gary.spec.files import written
from gary.spec.formats import NEW_DIRECTORIES_SINCE
from gary.spec.revisions import revised
from gary.transfer.base import Blob

LIMIT_VARIABLE: Final = "GARY_FILES_MAX"
_LIMIT_DEFAULT: Final = "1g"


@dataclass(frozen=True, slots=True)
class DeployBundle:
    """``notes``: by ``Mount.beside``; those about no path under the empty text."""

    spec: Spec
    blobs: tuple[Blob, ...] = ()
    notes: Mapping[str, list[str]] = field(default_factory=dict)

    def told(self, answer: Answer) -> Answer:
        """``answer`` with these notes, but for the paths that the cluster has left to the hosts."""
        answer = {**answer, "has_large_files": True} if self.blobs else answer
        paths = sorted(self.notes.keys() - set(answer.get("host_paths", ())))
        notes = [f"{written(path)} {note}" if path else note for path in paths for note in self.notes[path]]
        return {**answer, "notes": [*notes, *answer.get("notes", ())]} if notes else answer


def gathered(
    application: Application, agent: Client, arguments: Mapping[str, object], artifacts: PayloadSpool
) -> DeployBundle:
    """``arguments``: those of the deploy, without the spec. Raises ``BadInput`` and what ``agent`` raises."""
    spec = with_values(application, artifacts)
    notes = {"": sorted(set(_of_values(spec))) if arguments["dry_run"] else []}
    if not _beside(spec) and not application.creatable_paths:
        return DeployBundle(*artifacts.stowed(spec), notes)
    settled = agent.call("version").get("settled", FIRST)
    if settled >= NEW_DIRECTORIES_SINCE:
        spec = replace(spec, new_directories=tuple(map(NewDirectory, application.creatable_paths)))
    elif application.creatable_paths:
        notes[""].append("absolute paths have to exist on the hosts: Gary creates none until the upgrade has ended")
    if not _beside(spec):
        return DeployBundle(*artifacts.stowed(spec), notes)
    if settled <= FIRST:
        notes[""].append("what lies beside the Compose file has to be on the hosts until the upgrade has ended")
        return DeployBundle(*artifacts.stowed(with_host_paths(replace(application, spec=spec))), notes)

    def planned(draft: Spec) -> Answer:
        return agent.call("deploy", **{**arguments, "spec": to_json(draft), "dry_run": True})

    beside = RelativeMounts(spec, artifacts, _limit_bytes())
    with working("looking at what lies beside the Compose file"):
        spec = _packed(spec, beside, planned)
    notes |= beside.notes
    if arguments["dry_run"]:
        notes |= {path: [plan, *notes.get(path, ())] for path, plan in beside.plans.items()}
    return DeployBundle(*artifacts.stowed(spec), notes)


def with_host_paths(application: Application) -> Spec:
    """Its spec as Gary 0.1 read it: each bind mount is a path of the host."""

    def plain(service: Service) -> Service:
        service = replace(service, mounts=tuple(one.of_the_host() for one in service.mounts))
        is_as_before = service.name in application.with_partition or sources(service)
        return service if is_as_before else replace(service, partition=Partition.HEAL)

    return revised(application.spec, plain)


def _packed(spec: Spec, beside: RelativeMounts, planned: Callable[[Spec], Answer]) -> Spec:
    """What the cluster can do without is no obstacle, and no seed is made of it."""
    spec = revised(spec, beside.looked_at)
    seeds = {one.beside for one in _beside(spec) if one.imprint not in ("", UNKNOWN)}
    if not seeds and not beside.obstacles:
        return spec
    answer = planned(revised(spec, lambda one: _as_if_packed(one, beside.obstacles)))
    at_hosts = set(answer.get("host_paths", ()))
    wanted = seeds - at_hosts - set(answer.get("seeds_needless", ()))
    spec = revised(spec, lambda one: beside.seeded(one, wanted))
    if paths := sorted(beside.obstacles.keys() - at_hosts):
        problems = tuple(_refusal(path, beside.obstacles[path]) for path in paths)
        hint = "or put it on the hosts yourself, and write its absolute path"
        raise BadInput(f"{', '.join(map(written, paths))} cannot go along; nothing was deployed", problems, hint)
    return spec


def _as_if_packed(service: Service, obstacles: Mapping[str, CannotUpload]) -> Service:
    mounts = (replace(one, payload=Payload.of(b"")) if one.beside in obstacles else one for one in service.mounts)
    return replace(service, mounts=tuple(mounts))


def _refusal(path: str, obstacle: CannotUpload) -> str:
    if obstacle.is_too_large:
        limit = format_size(_limit_bytes())
        return f"{written(path)} is larger than {limit}. Mount less of it, or set {LIMIT_VARIABLE} to more, as in 20g"
    return f"{written(path)} {obstacle}. Deploy as a user who may read it, while nothing writes there"


def _beside(spec: Spec) -> list[Mount]:
    return [one for service in spec.services for one in service.mounts if one.beside]


def _of_values(spec: Spec) -> Iterator[str]:
    """Not how large they are: that is the length of a password."""
    for one in (one for service in spec.services for one in service.files if not one.external):
        yield f"the {one.kind} {one.name} goes along, to {one.target}"


def _limit_bytes() -> int:
    try:
        return values.size_bytes(os.environ.get(LIMIT_VARIABLE) or _LIMIT_DEFAULT)
    except ValueError as error:
        raise BadInput(f"{LIMIT_VARIABLE} {error}") from error
