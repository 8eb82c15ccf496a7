"""The part ``project`` of a survey: which containers and volumes a host has that may belong to an application."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import asdict, dataclass, replace
from typing import TYPE_CHECKING, Final

from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.survey import SALT_SIZE_BYTES, Replies, answers_in, ask_hosts
from gary.core.host.host_policy import Access
from gary.core.io.project_requests import SurveyEngine
from gary.core.volumes.path_search import salted_hash
from gary.model.identity import DeploymentId, NodeId
from gary.protocol.reading import read
from gary.runtime.base import volume_name
from gary.runtime.other_containers import OtherContainer, OtherMount, OtherVolume
from gary.spec import MountType, Spec
from gary.spec.host_data import host_path_of
from gary.transfer.images.image_identity import source_of

if TYPE_CHECKING:
    from gary.protocol.replies.common import Fields

REPORTED_MAX: Final = 512
"""The most containers, and the most volumes, in a reply. Those of the project itself come first."""


@dataclass(frozen=True, slots=True)
class ProjectQuestion:
    """The hashes of the application's ``name``, and of the ``words`` for its services, images, volumes and paths."""

    name: str
    words: list[str]


@dataclass(frozen=True, slots=True)
class ProjectReport:
    """What does not belong to the deployment itself. A host that ``declines`` reports nothing on purpose."""

    containers: tuple[OtherContainer, ...] = ()
    volumes: tuple[OtherVolume, ...] = ()
    declines: bool = False


@dataclass(frozen=True, slots=True)
class ProjectSearch:
    """``found`` has what each host has reported. ``unasked`` says why each of the other hosts has not."""

    found: Mapping[NodeId, ProjectReport]
    unasked: Mapping[NodeId, str]

    def containers(self) -> Iterator[tuple[NodeId, OtherContainer]]:
        return ((node, each) for node in sorted(self.found) for each in self.found[node].containers)

    def volumes(self) -> Iterator[tuple[NodeId, OtherVolume]]:
        return ((node, each) for node in sorted(self.found) for each in self.found[node].volumes)


async def search_project(here: CommandedNode, id: DeploymentId, spec: Spec) -> ProjectSearch:
    """Survey all hosts for this part alone."""
    salt, nodes = here.random_hex(SALT_SIZE_BYTES), {*here.cluster.alive, here.node}
    replies = await ask_hosts(here, nodes, id, salt, {"project": project_question(salt, spec)})
    return project_in(replies, here.cluster.away())


def project_question(salt: str, spec: Spec) -> ProjectQuestion:
    words = {salted_hash(salt, word) for word in _words(spec) if word}
    return ProjectQuestion(salted_hash(salt, spec.name), sorted(words))


def project_in(replies: Replies, away: Iterable[NodeId]) -> ProjectSearch:
    found, failed = answers_in(replies, "project", ProjectReport)
    return ProjectSearch(found, dict.fromkeys(away, "unreachable") | failed)


def _words(spec: Spec) -> Iterator[str]:
    for service in spec.services:
        yield from (service.name, source_of(service.image))
        for mount in service.mounts:
            yield host_path_of(mount)
            if mount.type is MountType.VOLUME:
                yield from (mount.source, volume_name(spec.name, mount))


async def answer(here: CommandedNode, command: Command) -> Fields:
    """A host that lets no application use the volumes of others reports nothing."""
    if here.advertising.room().policy.forbids(Access.FOREIGN_RESOURCES):
        return asdict(ProjectReport(declines=True))
    asked = read(ProjectQuestion, command["project"], "project")
    survey, words, salt = await here.tasks.io(SurveyEngine()), set(asked.words), command["salt"]

    def is_known(word: str) -> bool:
        return salted_hash(salt, word) in words

    def is_other_project(found: OtherContainer | OtherVolume) -> bool:
        return salted_hash(salt, found.project) != asked.name

    def is_own(found: OtherContainer | OtherVolume) -> bool:
        return salted_hash(salt, found.deployment) == str(command["except"])

    containers = [
        _as_told(each, is_known) if is_other_project(each) else each
        for each in sorted(survey.containers, key=is_other_project)
        if not is_own(each) and (not is_other_project(each) or _is_related(each, is_known))
    ]
    volumes = [
        replace(each, deployment="")
        for each in sorted(survey.volumes, key=is_other_project)
        # The name of a volume that Gary has created would reveal its application (rule 2).
        if not is_own(each) and (is_known(each.name) or (is_known(each.key) and not each.deployment))
    ]
    return asdict(ProjectReport(tuple(containers[:REPORTED_MAX]), tuple(volumes[:REPORTED_MAX])))


def _known_mounts(container: OtherContainer, is_known: Callable[[str], bool]) -> tuple[OtherMount, ...]:
    return tuple(each for each in container.mounts if any(map(is_known, (each.volume, each.path, each.real_path))))


def _is_related(container: OtherContainer, is_known: Callable[[str], bool]) -> bool:
    """Whether the container uses the application's data, or may be its service under another project name."""
    return bool(_known_mounts(container, is_known)) or (bool(container.project) and is_known(container.service))


def _as_told(container: OtherContainer, is_known: Callable[[str], bool]) -> OtherContainer:
    """Leave out what the asking node neither knows nor needs about a container of another project."""
    return replace(
        container,
        service=container.service if is_known(container.service) else "",
        repository=container.repository if is_known(container.repository) else "",
        image_id="",
        hostname="",
        directory="",
        deployment="other" if container.deployment else "",
        mounts=_known_mounts(container, is_known),
    )
