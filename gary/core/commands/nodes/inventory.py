"""Tells another node whether this host has what its services need. See ``gary.core.nodes.inventory``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.core.commands.command import Command
from gary.core.commands.member_engines import rejecting_invalid_arguments
from gary.core.commands.node_interface import CommandedNode
from gary.core.host.host_policy import Access
from gary.core.io.project_requests import SurveyEngine
from gary.core.nodes.inventory import FindOnHost
from gary.core.volumes.path_search import salted_hash
from gary.spec import limits
from gary.spec.host_needs import NEEDS_MAX, NeedKind
from gary.spec.readers import list_of, text

if TYPE_CHECKING:
    from gary.protocol.replies.nodes import CheckNeedsReply

_NEEDS = list_of(list_of(text(limits.WORD_MAX)))


async def answer(here: CommandedNode, command: Command) -> CheckNeedsReply:
    """Any node may ask, because any node may deploy. The host's policy hides what it would not let a service use."""
    with rejecting_invalid_arguments():
        needs = tuple(_NEEDS(command["needs"][:NEEDS_MAX], "needs"))
    salt, policy, engine = command["salt"], here.settings.policy, here.engines.main_engine()
    if engine is not None and engine.is_remote:  # Its containers do not run on this host.
        return {"found": [None] * len(needs)}
    found = list(await here.tasks.io(FindOnHost(salt, needs, policy)))
    volumes = [index for index, need in enumerate(needs) if len(need) == 2 and need[0] == NeedKind.VOLUME]
    if volumes and not policy.forbids(Access.FOREIGN_RESOURCES):
        present = {salted_hash(salt, each.name) for each in (await here.tasks.io(SurveyEngine())).volumes}
        for index in volumes:
            found[index] = needs[index][1] in present
    return {"found": found}
