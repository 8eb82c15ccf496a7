"""Keeps the previews of a grant within its limits, so that the hosts have room for production after a failure.

The containers are counted when a command adds some. Commands that run on different nodes at once do not see each other.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.peers import ask_each
from gary.core.volumes.data_users import SALT_SIZE_BYTES
from gary.core.volumes.path_search import salted_hash
from gary.model.errors import CommandError, ErrorCode
from gary.model.preview_limits import PreviewLimits
from gary.model.roles import matches
from gary.protocol import operations as ops
from gary.protocol.reading import read_or_none
from gary.protocol.replies.access import CountPreviewsReply
from gary.spec import Mode, Service, Spec

ANSWER_WAIT_S: Final = 3.0
_FIRST_VICTIM: Final = ("oom_score_adj", 1000)
"""Without the capability ``SYS_RESOURCE``, a process cannot lower the score that the engine has given it. If the engine
lacks that capability too, as it may in a container, the process can lower it to 0."""
_PRIVILEGES: Final = frozenset(
    {"oom_score_adj", "oom_kill_disable", "memswap_limit", "cpu_shares", "cpu_rt_period", "cpu_rt_runtime"}
)


def grant_terms(here: CommandedNode, creator: bytes, name: str) -> tuple[PreviewLimits, str]:
    """Return the limits and the pattern of the best grant for a preview. Without one, the defaults are for it alone."""
    grants = here.key_access.patterns(creator, name)
    return max(((each.limits or PreviewLimits(), each.pattern) for each in grants), default=(PreviewLimits(), name))


def within_limits(service: Service, limits: PreviewLimits) -> Service:
    """Return ``service`` with the limits that it lacks, and without a claim to come before production."""
    own = service.resources
    resources = replace(
        own,
        limit_memory_bytes=own.limit_memory_bytes or limits.memory_bytes,
        limit_pids=own.limit_pids or limits.processes,
        reserve_cpus=0.0,
        reserve_memory_bytes=0,
    )
    settings = sorted([*(each for each in service.settings if each[0] not in _PRIVILEGES), _FIRST_VICTIM])
    return replace(service, resources=resources, settings=tuple(settings))


def excesses(service: Service, limits: PreviewLimits) -> Iterator[tuple[str, object]]:
    """Yield what ``service`` asks for beyond ``limits``, each with the value that an admin may have deployed."""
    if service.mode is Mode.GLOBAL:
        yield "run on every host", ""
    if (size_bytes := service.resources.limit_memory_bytes) > limits.memory_bytes:
        yield f"have a memory limit above the {limits.memory_mib} MiB of its grant", size_bytes
    if (processes := service.resources.limit_pids) > limits.processes:
        yield f"have more than the {limits.processes} processes of its grant", processes
    if any(name.upper().removeprefix("CAP_") == "SYS_RESOURCE" for name in service.cap_add):
        yield "have the capability SYS_RESOURCE, with which it could lower its OOM score", ""


def replicas_in(spec: Spec | None) -> int:
    return 0 if spec is None else sum(service.replicas for service in spec.services)


async def check_containers(here: CommandedNode, creator: bytes, name: str, added: int) -> None:
    """Raise ``CommandError`` if the grant has no room for ``added`` more containers in the preview ``name``.

    This node counts its own last, so the caller must add them before it waits again.
    """
    (limits, pattern), salt = grant_terms(here, creator, name), here.random_hex(SALT_SIZE_BYTES)
    arguments = {"salt": salt, "creator": salted_hash(salt, creator.hex()), "pattern": pattern}
    others = sorted(node for node in here.cluster.alive if node != here.node)
    counts = []
    for node, reply in sorted((await ask_each(here, others, ops.COUNT_PREVIEWS, arguments, ANSWER_WAIT_S)).items()):
        if (count := read_or_none(CountPreviewsReply, reply)) is None:
            message = f"cannot count the containers of {pattern}: {here.cluster.display_name(node)} has not answered"
            raise CommandError(ErrorCode.CONFLICT, message, "nothing was changed; try again")
        counts.append(count)
    counts.append(_count(here, **arguments))
    # If the members of a preview disagree, the highest number stays.
    replicas = dict(sorted(pair for each in counts for pair in each["replicas"].items()))
    if (total := sum(replicas.values()) + sum(each["one_offs"] for each in counts) + added) > limits.containers:
        cause = f"the previews {pattern} would have {total} containers, and their grant allows {limits.containers}"
        hint = "use fewer replicas, stop or remove another preview, or ask an admin for 'gary grant --max-containers'"
        raise CommandError(ErrorCode.REFUSED, f"cannot add containers to {name}: {cause}", hint)


async def answer_count(here: CommandedNode, command: Command) -> CountPreviewsReply:
    return _count(here, command["salt"], command["creator"], command["pattern"])


def _count(here: CommandedNode, salt: str, creator: str, pattern: str) -> CountPreviewsReply:
    previews = [
        each
        for each in here.deployments.values()
        if each.state.creator and salted_hash(salt, each.state.creator.hex()) == creator and matches(pattern, each.name)
    ]
    return {
        "replicas": {salted_hash(salt, each.id): replicas_in(each.state.spec) for each in previews},
        "one_offs": sum(len(each.local_slots.one_offs.runs) for each in previews),
    }
