"""Refuse a deploy if a network's name would lead to other containers than it does under Compose.

Compose calls the network ``KEY`` of a project ``PROJECT_KEY``, and any file can join it by that name. In Gary, such a
network is part of its application's document, which only members may see (rule 2). So it must be named to be shared.
Other nodes get only salted hashes of the names.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.commands.peers import ask_each
from gary.core.commands.volume_names import splits_of
from gary.core.deployments.networks.addresses import networks_of
from gary.core.host.host_policy import Access
from gary.core.io.project_requests import SurveyEngine
from gary.core.volumes.path_search import salted_hash
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId, normalized_name
from gary.protocol import operations as ops
from gary.protocol.reading import read_or_none
from gary.protocol.replies.networks import SearchNetworkReply
from gary.spec import Spec
from gary.text.shell_commands import shell_command

ANSWER_WAIT_S: Final = 3.0
ASKED_MAX: Final = 3
REPORTED_MAX: Final = 16
_SALT_SIZE_BYTES: Final = 16


async def check_network_names(here: CommandedNode, command: Command, before: Spec | None, spec: Spec) -> None:
    """Raise ``CommandError``. ``before`` is the deployed spec."""
    shared = sorted({network.external_name for network in spec.networks} - {""})
    for name in shared:
        owners = [application for application, _ in splits_of(name) if application != spec.name]
        for _, found in await _search(here, spec.name, name, _members(here, owners)):
            if (key := found["key"]) and name.endswith(f"_{key}"):
                raise _private_error(spec.name, name, key)
    for name, key in sorted(_private(spec).items() - _private(before).items()):
        if any(found["is_shared"] for _, found in await _search(here, spec.name, name, _members(here, [name]))):
            raise _shared_error(spec.name, name, key)
    for name in (each for each in shared if not here.cluster.responsible(here.enrolment.id_of(each))):
        create = shell_command("gary network create {}", name)
        await _check_all_inside(here, command, spec.name, name, f"to go on without them, first run: {create}")


async def check_take_over(here: CommandedNode, command: Command, spec: Spec, node: NodeId) -> None:
    """Raise ``CommandError`` if another project on ``node`` has joined one of the application's private networks."""
    for name, key in sorted(_private(spec).items()):
        fix = (
            f"to share the network in Gary, run '{shell_command('gary network create {}', name)}', add "
            f"'{_lines(name, key)}' to this file, and take over their project next"
        )
        await _check_all_inside(here, command, spec.name, name, fix, [node])


def _private(spec: Spec | None) -> dict[str, str]:
    """Return the key of each private network by its name under Compose."""
    if spec is None:
        return {}
    keys = (key for service in spec.services for key in networks_of(service) if spec.shared(key) is None)
    return {f"{spec.name}_{key}": key for key in keys}


def _members(here: CommandedNode, names: Iterable[str]) -> list[NodeId]:
    cluster, found = here.cluster, set[NodeId]()
    for id in map(here.enrolment.id_of, names):
        live = [node for node in cluster.responsible(id) if node in cluster.alive]
        found.update([here.node] if id in here.deployments else live[:ASKED_MAX])
    return sorted(found)


async def _search(
    here: CommandedNode, project: str, name: str, nodes: Sequence[NodeId], *, asks_engine: bool = False
) -> list[tuple[NodeId, SearchNetworkReply]]:
    if not nodes:
        return []
    salt = here.random_hex(_SALT_SIZE_BYTES)
    hashes = {"except": salted_hash(salt, project), "name": salted_hash(salt, name)}
    replies = await ask_each(
        here, nodes, ops.SEARCH_NETWORK, {"salt": salt, "engine": asks_engine, **hashes}, ANSWER_WAIT_S
    )
    return [
        (node, found) for node, reply in sorted(replies.items()) if (found := read_or_none(SearchNetworkReply, reply))
    ]


async def answer(here: CommandedNode, command: Command) -> SearchNetworkReply:
    """Any node may search, because any node may deploy. It learns only about a name that it already knows."""

    def is_given(field: str, word: str) -> bool:
        return bool(salted_hash(command["salt"], word) == command[field])

    specs = [each.state.spec for each in here.deployments.values() if each.state.spec]
    keys = (key for spec in specs for name, key in _private(spec).items() if is_given("name", name))
    may_look = command["engine"] and not here.advertising.room().policy.forbids(Access.FOREIGN_RESOURCES)
    containers = [
        each.container
        for each in ((await here.tasks.io(SurveyEngine())).attachments if may_look else ())
        if is_given("name", normalized_name(each.network)) and not is_given("except", each.project)
    ]
    is_shared = any(spec.is_network and is_given("name", spec.name) for spec in specs)
    return {"is_shared": is_shared, "key": next(keys, ""), "containers": sorted(containers)[:REPORTED_MAX]}


async def _check_all_inside(
    here: CommandedNode, command: Command, application: str, name: str, fix: str, nodes: Sequence[NodeId] = ()
) -> None:
    for node, found in await _search(here, application, name, nodes or sorted(here.cluster.alive), asks_engine=True):
        if containers := found["containers"]:
            which = "" if command.is_confined else f" ({listed(containers)})"
            cause = f"Docker's network {name} on {here.cluster.display_name(node)} has containers outside Gary{which}"
            message = f"cannot deploy {application}: {cause}, which cannot share a network with Gary's"
            raise CommandError(ErrorCode.REFUSED, message, f"until Gary runs them too, use published ports; {fix}")


def _lines(name: str, key: str) -> str:
    return f"networks: {{{key}: {{name: {name}}}}}"


def _private_error(application: str, name: str, key: str) -> CommandError:
    owner = name.removesuffix(f"_{key}")
    message = f"cannot deploy {application}: the network {name} is private to the application {owner}"
    hint = f"to share it, add '{_lines(name, key)}' to the file of {owner} and deploy that, which restarts it"
    return CommandError(ErrorCode.REFUSED, message, hint)


def _shared_error(application: str, name: str, key: str) -> CommandError:
    message = f"cannot deploy {application}: its network {key} would be private, but there is a shared network {name}"
    remove = shell_command("gary network rm {}", name)
    hint = f"to join that one, as under Compose, add '{_lines(name, key)}' to the file; if it is unused, run: {remove}"
    return CommandError(ErrorCode.REFUSED, message, hint)
