"""Decide which databases in a container's writable layer are data, and which promises have some. No IO.

Such a database lives and dies with its container. So a take-over refuses it, its slot stays with its host as for
written anonymous volumes, and nothing but an operator's choice replaces the container. ``partition: heal`` ends that.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import pairwise
from typing import Final

from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.addresses import networks_of
from gary.model.identity import Slot, service_of
from gary.runtime.base import Database
from gary.spec import Mode, MountType, Service
from gary.spec.caches import is_cache
from gary.spec.host_data import is_within

_REDIS_IMAGE: Final = re.compile(r".*/(?:redis|valkey)(?:-stack(?:-server)?)?")
_REDIS_SERVER: Final = re.compile(r"(?:.*/)?(?:redis|valkey)-server")


def lasting(service: Service, databases: Iterable[Database]) -> tuple[Database, ...]:
    """Return the ``databases`` that the file does not call disposable."""
    in_memory = [posixpath.normpath(mount.target) for mount in service.mounts if mount.type is MountType.TMPFS]
    on_disk = (each for each in databases if not any(is_within(each.directory, target) for target in in_memory))
    return () if is_cache(service) else tuple(on_disk)


def unsaved_redis(
    service: Service, repository: str, targets: Collection[str], command: Sequence[str] = ()
) -> tuple[Database, ...]:
    """Redis may write its first file only when it stops, so a running one is known by its command.

    ``targets``: those of the container's writable mounts. ``command``: the one that runs, if it is known.
    """
    given = (*(service.entrypoint or ()), *(service.command or ()))
    words = [word for each in given or command for word in each.split() or [""]]
    is_default = not given or not words[0] or words[0].startswith("-") or words[0].endswith(".conf")
    # After another option, the word is a host name.
    programs = (word for before, word in pairwise(["", *words]) if not re.fullmatch(r"-h|--\w.*", before))
    if not (any(map(_REDIS_SERVER.fullmatch, programs)) or (is_default and _REDIS_IMAGE.fullmatch(repository))):
        return ()
    flags = {flag: value.strip("\"'") for flag, value in pairwise([*words, ""])}
    saves = "--sentinel" not in flags and (flags.get("--save") != "" or flags.get("--appendonly") == "yes")
    directory = posixpath.normpath(posixpath.join(service.working_dir or "/data", flags.get("--dir", "")))
    # A config file or the image may name any directory.
    is_known = "--dir" in flags or (bool(service.working_dir) and not any(word.endswith(".conf") for word in words))
    has_mount = any(is_within(directory, target) if is_known else target not in words for target in targets)
    return (Database("Redis", directory),) if saves and not has_mount else ()


def setting_for_cache(service: Service, database: Database) -> str:
    """Return the line of a Compose file that makes ``database`` disposable."""
    may_heal = service.mode is Mode.REPLICATED and service.replicate is None
    return "x-gary: {partition: heal}" if may_heal else f"tmpfs: {database.directory}"


def kept_databases(state: State) -> Iterator[tuple[Promise, Database]]:
    """Yield the databases in the containers of running and stopped slots, unless an operator has given them up."""
    for promise in (each for each in state.promises if each.databases):
        has_container = promise.state is not PromiseState.WITHDRAWN or promise.old_run
        is_given_up = state.is_gone(promise.node) or (promise.node, promise.slot) in state.releases
        if has_container and not is_given_up and promise.generation.instance in state.instances:
            yield from ((promise, each) for each in databases_of(state, promise))


def databases_of(state: State, promise: Promise) -> tuple[Database, ...]:
    """Return the databases of a promise that the current file does not call disposable."""
    service = state.service(promise.slot) if promise.databases else None
    return lasting(service, (Database(*each) for each in promise.databases)) if service else ()


def describe(slot: Slot, database: Database) -> str:
    return f"{slot} has the data of {database.program} in {database.directory}, which is no volume"


def listed_databases(state: State) -> dict[str, Slot]:
    """Return a name for each of the ``kept_databases``, with its slot."""
    return {f"{each.program} in {each.directory} of {own.slot}": own.slot for own, each in kept_databases(state)}


def has_databases_in(state: State, network: str) -> bool:
    """Whether another address range for ``network`` would replace a container with a database."""
    services = (state.services[service_of(promise.slot)] for promise, _ in kept_databases(state))
    return any(network in networks_of(state.services.get(each.network_of, each)) for each in services)


def reason_not_to_move(state: State, slots: Collection[Slot]) -> str:
    """Return why a move of ``slots`` would lose data, or an empty string."""
    found = (describe(promise.slot, each) for promise, each in kept_databases(state) if promise.slot in slots)
    return next((f"{cause}; put it into one, or let the file say that it is a cache" for cause in found), "")
