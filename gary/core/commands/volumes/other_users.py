"""Find the other applications that use some data, and refuse a move that would leave one of them with an old copy."""

from __future__ import annotations

from dataclasses import asdict
from itertools import islice
from typing import TYPE_CHECKING

from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.survey import SALT_SIZE_BYTES, ask_hosts
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.volumes.borrowed_data import lending_deployment, loan_of, named_data
from gary.core.deployments.volumes.data_mounts import data_group
from gary.core.host.host_policy import Access
from gary.core.volumes.data_users import (
    USES_MAX,
    DataUse,
    UsersQuestion,
    read_uses,
    users_question,
    uses_in,
)
from gary.core.volumes.path_search import salted_hash
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import DeploymentId, NodeId, Slot, service_of
from gary.protocol.reading import read

if TYPE_CHECKING:
    from gary.protocol.replies.common import Fields


async def answer(here: CommandedNode, command: Command) -> Fields:
    """Answer the part ``users`` of a survey. A host that declines ``foreign-resources`` tells none."""
    salt, asked = command["salt"], read(UsersQuestion, command["users"], "users", bounded=True)
    is_peer = command.asker not in ("", here.node)
    if is_peer and here.advertising.room().policy.forbids(Access.FOREIGN_RESOURCES):
        return {"uses": []}
    targets = [room for node in asked.targets if (room := here.cluster.room(node))]
    uses = (
        use
        for id, each in sorted(here.deployments.items())
        if salted_hash(salt, id) != command["except"] and not each.state.drill
        for use in uses_in(id, each.state, each.view(), salt, asked.sought, targets)
    )
    return {"uses": [asdict(use) for use in islice(uses, USES_MAX)]}


async def check_others_follow(
    here: CommandedNode, deployment: Deployment, slot: Slot, source: NodeId, to: NodeId
) -> None:
    """Raise ``CommandError`` unless all applications that share data with ``slot`` follow it, even stopped ones."""
    state, alive = deployment.state, sorted(here.cluster.alive)
    services = set(map(service_of, data_group(state, source, (slot,))))
    mounted = [data for data in named_data(state.spec).values() if any(each.name in services for each in data.services)]
    shared = [data for data in mounted if data.writers or loan_of(state, data)]
    targets = [to] if to else [node for node in alive if node != source]
    salt, names = here.random_hex(SALT_SIZE_BYTES), [data.name for data in shared]
    question = {"users": users_question(salt, names, targets)}
    users = read_uses((await ask_hosts(here, alive if names else (), deployment.id, salt, question)).values(), names)
    for data in shared:
        lender = lending_deployment(loan_of(state, data))
        for use in (each for each in users[data.name] if each.deployment == lender and each.writes):
            message = f"cannot move {slot}: it runs where {_named(here, use)} has {data.name}"
            hint = "move that application instead, and this one follows it"
            raise CommandError(ErrorCode.REFUSED, message, hint, {"follows": True})
    for data in (each for each in shared if each.writers):
        for use in (each for each in users[data.name] if each.node == source and each.is_inside):
            if refusal := _refusal(here, deployment.id, use):
                message = f"cannot move {slot}: {_named(here, use)} also uses {data.name}, and {refusal[0]}"
                raise CommandError(ErrorCode.REFUSED, message, refusal[1])


def _refusal(here: CommandedNode, id: DeploymentId, use: DataUse) -> tuple[str, str] | None:
    """Return why the user would not follow the deployment ``id``, and the fix."""
    apart = "deploy it without that mount, move both, and add the mount again"
    if use.lender != id:
        return "would keep the old copy", f"deploy that application again, so that it follows; if this stays, {apart}"
    if use.has_other_data:
        return "has other data on that host", apart
    if use.barred:
        host = here.cluster.display_name(use.barred[0])
        return f"its constraints rule out {host}", "choose another host with --to, or change those constraints"
    return None


def _named(here: CommandedNode, use: DataUse) -> str:
    """Only a member knows the name of an application."""
    held = here.deployments.get(use.deployment)
    return f"the application {held.name if held else f'with the ID {use.deployment:.8}'}"
