"""Handles ``gary remove --volumes``: lists an application's data on all hosts, removes it, and begins the purge.

``gary.core.commands.volumes.purger`` explains why that is safe. The application may have been removed earlier.
"""

from __future__ import annotations

from collections.abc import Mapping

from gary.core.commands.command import Command, deployment_name
from gary.core.commands.deploy.remove import remove
from gary.core.commands.deployment_lookup import held, no_such_deployment, still_to_deploy
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.commands.peers import ask_each
from gary.core.commands.preconditions import check_is_application, check_not_expelled, check_not_on_hold
from gary.core.commands.volumes.purge_host import NOT_CREATED, POLL_S, begin, check_room
from gary.core.commands.volumes.purger import ANSWER_WAIT_S, is_own
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.membership_proofs import digest
from gary.core.deployments.documents.state import State
from gary.core.storage.tombstones import Purge
from gary.core.tasks import TaskFailed
from gary.core.volumes.path_search import salted_hash
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId
from gary.protocol import operations as ops
from gary.protocol.reading import read_or_none
from gary.protocol.replies.common import Empty
from gary.protocol.replies.volumes import OwnDataReply, PurgedHost, PurgeReply
from gary.text.shell_commands import shell_command


async def purge(here: CommandedNode, command: Command[Empty], granted: Deployment | None = None) -> PurgeReply:
    """``expected``: the ``instances`` of the dry run to which the user has agreed."""
    name = deployment_name(command.arguments) if granted is None else granted.name
    id, is_dry_run = here.enrolment.id_of(name), command["dry_run"]
    check_not_expelled(here)
    check_not_on_hold(here, f"remove the volumes of {name}")
    if command.operator:  # The relay waits only briefly for the first item.
        command.responder.item({})
    if (deployment := _to_remove(here, name, granted)) is not None:
        check_is_application(deployment)
    state = State() if deployment is None else deployment.state
    reports, errors = await _survey(here, name, is_soon=not is_dry_run)
    if command.is_confined:  # The key deletes only what its own previews have left.
        own = salted_hash(id, command.operator.hex())
        reports = {node: each for node, each in reports.items() if not each["instances"] or each["creator"] == own}
    known = state.instances if command.is_confined else state.instances | state.removed
    instances = {*map(digest, known), *(each for found in reports.values() for each in found["instances"])}
    if not instances and (command.is_confined or not any(each["names"] for each in reports.values())):
        raise _nothing_to_delete(here, name, {} if command.is_confined else reports)
    is_back = deployment is None and any(each["is_deployed"] for each in reports.values())
    has_changed = _to_remove(here, name, granted) is not deployment or (
        deployment and deployment.state.instances != state.instances
    )
    if (
        is_back
        or has_changed
        or not instances <= set(instances if command["expected"] is None else command["expected"])
    ):
        message = f"cannot remove the volumes of {name}: it was deployed or removed meanwhile"
        raise CommandError(ErrorCode.CONFLICT, message, "nothing was removed; run the command again")
    kept = _kept(state, name, reports)
    nodes = sorted({here.node, *here.cluster.alive, *here.cluster.away(), *here.losses.hosts} - here.cluster.left)
    rows = [_row(here, node, reports.get(node), errors.get(node), kept) for node in nodes]
    answer: PurgeReply = {
        "removed": name,
        "instances": sorted(instances),
        "hosts": sorted(
            (row for row in rows if row["names"] or row["kept"] or row["error"]), key=lambda row: row["node_name"]
        ),
        "pending": [],
    }
    check_room(here, id)
    if is_dry_run:
        return answer
    spared = frozenset(salted_hash(id, each) for full in kept for each in (full, full.removeprefix(f"{name}_")))
    await here.tasks.shield(
        _remove(here, command, deployment, name, Purge(frozenset(instances), spared, frozenset(nodes)))
    )
    until = here.clock.now + command["timeout_s"]
    while (pending := _pending(here, name)).intersection(reports) and here.clock.now < until:
        await here.tasks.sleep(POLL_S)
    return {**answer, "pending": sorted(map(here.cluster.display_name, pending))}


def _nothing_to_delete(here: CommandedNode, name: str, reports: Mapping[NodeId, OwnDataReply]) -> CommandError:
    kept = [(here.cluster.display_name(node), *each) for node in reports for each in reports[node]["kept"].items()]
    if not kept:
        return no_such_deployment(name)
    left = ", ".join(f"{data} on {host} ({reason})" for host, data, reason in kept)
    host, volume, _ = next((each for each in kept if each[1][0] != "/" and each[2] != NOT_CREATED), ("", "", ""))
    command = shell_command("gary volumes --remove {}", volume)
    hint = f"to delete a volume that nothing needs, run '{command}' on {host}" if volume else "delete it on its host"
    return CommandError(ErrorCode.REFUSED, f"cannot remove the volumes of {name}: Gary keeps {left}", hint)


def _to_remove(here: CommandedNode, name: str, granted: Deployment | None) -> Deployment | None:
    """Return None if the application is removed, even if its containers are still stopping."""
    id = here.enrolment.id_of(name)
    if granted is None and held(here, id) is None and (id in here.deployments or here.is_purging(id)):
        return None
    return still_to_deploy(here, name, granted)


async def _remove(
    here: CommandedNode, command: Command, deployment: Deployment | None, name: str, purge: Purge
) -> None:
    """The removal is stored first. A crash in between then leaves the data, and never a purge of a live application."""
    command.responder.has_acted = True
    if deployment is not None:
        await remove(here, command, deployment)
    await begin(here, here.enrolment.id_of(name), purge)


def _pending(here: CommandedNode, name: str) -> frozenset[NodeId]:
    purge = here.tombstones.purges.get(here.enrolment.id_of(name))
    return frozenset() if purge is None else purge.hosts


async def _survey(
    here: CommandedNode, name: str, *, is_soon: bool = False
) -> tuple[dict[NodeId, OwnDataReply], dict[NodeId, CommandError]]:
    arguments = {"id": here.enrolment.id_of(name), "proof": salted_hash(here.node, name), "soon": is_soon}
    replies = await ask_each(
        here, sorted({here.node, *here.cluster.alive}), ops.LIST_OWN_DATA, arguments, ANSWER_WAIT_S
    )
    errors = {node: each for node, each in sorted(replies.items()) if isinstance(each, CommandError)}
    read = {node: read_or_none(OwnDataReply, each) for node, each in sorted(replies.items()) if node not in errors}
    errors |= {node: TaskFailed("its answer is malformed") for node, each in read.items() if each is None}
    return {node: each for node, each in read.items() if each is not None}, errors


def _kept(state: State, name: str, reports: Mapping[NodeId, OwnDataReply]) -> dict[str, str]:
    """Return why each volume stays, on all hosts. Raises ``CommandError`` if a copy has data that must stay."""
    kept = {volume: reason for each in reports.values() for volume, reason in each["kept"].items()}
    mounts = (mount for service in state.services.values() for mount in service.mounts)
    kept |= {mount.external_name: "it is external" for mount in mounts if mount.is_external}
    replicated = {volume for each in reports.values() for volume in each["replicated"]}
    replicated.difference_update(*(each["exported"] for each in reports.values()))  # Only the home knows that.
    if foreign := sorted(volume for volume in replicated if volume in kept or not is_own(volume, name)):
        message = f"cannot remove the volumes of {name}: its replicated storage also has {listed(foreign)}"
        steps = f"{shell_command('gary remove {}', name)}; {shell_command('gary export-data {}', name)}"
        raise CommandError(ErrorCode.REFUSED, message, f"to put that data back in its place first, run: {steps}")
    return kept


def _row(
    here: CommandedNode, node: NodeId, report: OwnDataReply | None, error: CommandError | None, kept: Mapping[str, str]
) -> PurgedHost:
    names = [] if report is None else sorted({*report["names"], *report["kept"]})
    return {
        "node_name": here.cluster.display_name(node),
        "names": [name for name in names if name not in kept],
        "kept": {name: kept[name] for name in names if name in kept},
        "error": error.message if error else "" if node in here.cluster.alive else "it is down",
    }


async def check_no_foreign_data(here: CommandedNode, key: bytes, name: str) -> None:
    """Raise ``CommandError`` if a new preview of ``key`` could get the data of an earlier application with its name."""
    id, (reports, _) = here.enrolment.id_of(name), await _survey(here, name)
    reports = {node: each for node, each in reports.items() if not here.awaits_purge(id, node)}
    if any(each["is_busy"] for each in reports.values()):
        message = f"cannot deploy {name!r}: it is still being removed from other nodes"
        raise CommandError(ErrorCode.CONFLICT, message, "try again in a moment", {"removed": True})
    unknown = [node for node in here.cluster.owners(id) if node not in reports]
    used = (node for node, each in reports.items() if each["instances"] or each["names"] or each["kept"])
    if nodes := sorted({*unknown, *(node for node in used if reports[node]["creator"] != salted_hash(id, key.hex()))}):
        hosts = listed([here.cluster.display_name(node) for node in nodes])
        message = f"cannot create {name}: {hosts} may have the data of somebody else's application with that name"
        remove = shell_command("gary remove {} --volumes", name)
        hint = f"choose another name; or, if nobody needs that data, ask an admin to delete it with '{remove}'"
        raise CommandError(ErrorCode.REFUSED, message, hint)
