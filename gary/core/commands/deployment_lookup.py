"""Finds the deployment that a command refers to, or the other nodes that store it if this node does not."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.preconditions import not_held
from gary.core.deployments.containers.removal import Removal
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import PSEUDONYM_MARK, DeploymentId, NodeId, service_of

if TYPE_CHECKING:
    from gary.protocol.replies.routing import Holder, HoldersReply, Location, StoppingService

ADVERTISEMENT_WAIT_S = 5.0
"""How long a command waits for newly started nodes to advertise their deployments."""


def find_deployment(here: CommandedNode, app: str) -> Deployment:
    """Return the deployment named ``app``. Raises ``CommandError`` if this node does not store it."""
    id = here.enrolment.id_of(app)
    found = held(here, id)
    if found is None and id not in here.deployments:
        raise _elsewhere(here, app, id)
    if found is None:
        raise no_such_deployment(app, was_removed=here.deployments[id].state.is_removed)
    return found


def to_deploy(here: CommandedNode, name: str) -> Deployment | None:
    """Return the deployment that a deploy of ``name`` would update, or None if the deploy would create it.

    Raises ``CommandError`` if the deployment is being removed, or if only other nodes store it.
    """
    id = here.enrolment.id_of(name)
    deployment = here.deployments.get(id)
    if deployment is not None and deployment.state.is_removed:
        message = f"cannot deploy {name!r}: it is being removed and its containers are still stopping"
        raise CommandError(ErrorCode.CONFLICT, message, "try again in a moment", {"removed": True})
    if deployment is None and (elsewhere := _elsewhere(here, name, id)).code is not ErrorCode.NOT_FOUND:
        raise elsewhere
    if deployment is None:
        check_not_purging(here, id, name)
    return deployment


def check_not_purging(here: CommandedNode, id: DeploymentId, name: str) -> None:
    if here.is_purging(id):
        message = f"cannot deploy {name!r}: {here.settings.name} is still deleting the data of an earlier deploy"
        raise CommandError(
            ErrorCode.CONFLICT, message, "try again in a moment, or see 'gary events'", {"removed": True}
        )


def still_to_deploy(here: CommandedNode, name: str, granted: Deployment | None) -> Deployment | None:
    """Like ``to_deploy``, but an operator's command may only change the deployment for which its key is ``granted``."""
    if granted is not None and held(here, granted.id) is not granted:
        raise not_held()
    return granted or to_deploy(here, name)


def state_to_deploy(here: CommandedNode, name: str, granted: Deployment | None) -> State:
    """Return the state of ``still_to_deploy``, which is empty for a new deployment."""
    return State() if (deployment := still_to_deploy(here, name, granted)) is None else deployment.state


def may_be_held(here: CommandedNode, id: DeploymentId) -> bool:
    """Whether a live node might store the deployment without this node knowing yet.

    That is possible when either node has just started, until the other node's advertisement arrives.
    """
    cluster = here.cluster
    others = _others(here, id)
    if id in here.deployments or any(node in cluster.alive for node in others):
        return False
    is_starting = cluster.is_expecting_others(here.clock.now, ADVERTISEMENT_WAIT_S)
    return is_starting or any(cluster.profile(node) is None for node in cluster.alive)


def held(here: CommandedNode, id: DeploymentId) -> Deployment | None:
    """Return the deployment with this ID, or None if this node does not store it or it was removed."""
    found = here.deployments.get(id)
    return None if found is None or found.state.is_removed or found.state.spec is None else found


async def holders(here: CommandedNode, command: Command) -> HoldersReply:
    """Reply with the nodes that store a deployment: this node (``here``), other nodes (``holders``), or none.

    Raises ``CommandError`` if all nodes that store it are down. Otherwise the operator would deploy it again here,
    and reveal the spec to a node that is not a member. For a removed deployment, the reply includes the progress of
    the removal.
    """
    app = command["app"]
    id = here.enrolment.id_of(app)
    if (deployment := here.deployments.get(id)) is not None:
        reply: HoldersReply = {"deployment": id, "here": True, "holders": []}
        if deployment.state.is_removed:
            reply["removal"] = _progress(deployment.removal())
        return reply
    if (error := _nowhere(here, app, id)) is None:
        return elsewhere_reply(locate(here, id))
    if error.code is not ErrorCode.NOT_FOUND:
        raise error
    return {"deployment": id, "here": False, "holders": []}


def elsewhere_reply(found: Location) -> HoldersReply:
    return {"here": False, "deployment": found["deployment"], "holders": found["holders"], "removed": found["removed"]}


def _elsewhere(here: CommandedNode, app: str, id: DeploymentId) -> CommandError:
    """Return the error for a deployment that is not on this node. It lists the nodes to ask, if there are any."""
    if (error := _nowhere(here, app, id)) is not None:
        return error
    names = (here.cluster.display_name(node) for node in _others(here, id) if node in here.cluster.alive)
    message = f"{_named(app)} is not stored on this node, but on {', '.join(names)}"
    hint = (
        "the 'gary' CLI forwards commands automatically; other clients must send the command to one of those "
        "nodes in an encrypted envelope, relayed by this node"
    )
    return CommandError(ErrorCode.ELSEWHERE, message, hint, locate(here, id))


def _nowhere(here: CommandedNode, app: str, id: DeploymentId) -> CommandError | None:
    """Return the error that says why no other live node has the deployment, or None if one has."""
    others = _others(here, id)
    if any(node in here.cluster.alive for node in others):
        return None
    lost = [node for node in here.losses.lost().get(id, []) if not here.awaits_purge(id, node)]
    if not lost and (not others or here.tombstones.instances(id)):
        is_alone = here.cluster.is_isolated and bool(here.cluster.away())
        return no_such_deployment(app, is_alone=is_alone, was_removed=id in here.tombstones and not is_alone)
    names = ", ".join(here.cluster.display_name(node) for node in sorted({*others, *lost}))
    message = f"{_named(app)} is stored only on unreachable nodes: {names}"
    hint = (
        "bring one of these nodes back online; if all are permanently lost, run 'gary expel NODE' for "
        f"each to free the name; the deployment's ID is {id[:8]}"
    )
    return CommandError(ErrorCode.UNAVAILABLE, message, hint)


def locate(here: CommandedNode, id: DeploymentId) -> Location:
    """Return the live nodes that advertise the deployment."""
    holders = command_recipients(here, _others(here, id))
    return {"deployment": id, "holders": holders, "removed": id in here.tombstones}


def locate_others(here: CommandedNode) -> list[Location]:
    """Locate each deployment that only other nodes store."""
    return [locate(here, id) for id in here.swim.directory.names() if id not in here.deployments]


def _others(here: CommandedNode, id: DeploymentId) -> list[NodeId]:
    return [node for node in here.cluster.responsible(id) if node != here.node and not here.awaits_purge(id, node)]


def command_recipients(here: CommandedNode, nodes: Iterable[NodeId]) -> list[Holder]:
    """Return the live ``nodes``, each with the public key and boot epoch needed to encrypt a command to it.

    Nodes with another data format come last, and those with a fault before them. Otherwise the order is random.
    """
    alive = [node for node in nodes if node in here.cluster.alive]
    here.rng.shuffle(alive)
    alive.sort(key=lambda node: (node in here.cluster.refused, node in here.cluster.faults))
    known = [(node, profile) for node in alive if (profile := here.cluster.profile(node)) is not None]
    return [
        {
            "node": node,
            "key": profile.key.hex(),
            "epoch": here.cluster.alive[node],
            "name": profile.name,
        }
        for node, profile in known
    ]


def _progress(removal: Removal) -> list[StoppingService]:
    """Return the services of a removed deployment that still have containers, each with the dependents it waits for."""
    services = sorted({service_of(promise.slot) for promise in removal.remaining})
    return [{"service": service, "waits_for": removal.awaited(service)} for service in services]


def no_such_deployment(app: str, *, is_alone: bool = False, was_removed: bool = False) -> CommandError:
    """``was_removed`` tells a waiting client that the deployment is not merely too new to be known."""
    called = "" if app.startswith(PSEUDONYM_MARK) else f" {app!r}"
    hint = "'gary ps' lists the deployments"
    if is_alone:
        hint = "this node reaches no other node, so it may not know of a newer deployment; run 'gary doctor'"
    return CommandError(
        ErrorCode.NOT_FOUND, f"no such deployment{called}", hint, {"was_removed": True} if was_removed else None
    )


def _named(app: str) -> str:
    return "the deployment" if app.startswith(PSEUDONYM_MARK) else f"deployment {app!r}"
