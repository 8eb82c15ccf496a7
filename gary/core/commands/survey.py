"""A *survey* asks each host in one request what it has of an application's data. This sends and answers it.

The request has a question for some of the ``PARTS``. It names everything by salted hashes, so a host learns no name
that it does not have itself (rule 2). Any node may ask, because any node may deploy. A host answers the parts at once
and each on its own, so an engine that hangs does not hide the host's directories.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import asdict
from typing import TYPE_CHECKING, Any, Final, TypeVar

from gary.core.commands.command import Command
from gary.core.commands.member_engines import rejecting_invalid_arguments
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.peers import ask_each
from gary.core.volumes.path_search import salted_hash
from gary.model.errors import CommandError
from gary.model.identity import DeploymentId, NodeId
from gary.protocol import operations as ops
from gary.protocol.reading import Decoders, read, read_or_none
from gary.spec import SpecError

if TYPE_CHECKING:
    from gary.protocol.replies.common import Fields

PARTS: Final = {
    "project": ("volumes.mounts.project_search:answer", 5.0),
    "paths": ("volumes.mounts.path_search:Searches.answer", 10.0),
    "data": ("deploy.data_choice.host_report:answer", 12.0),
    "users": ("volumes.other_users:answer", 2.0),
}
"""The handler of each part, which a host loads on first use, and the seconds that the asking node waits for it."""
SALT_SIZE_BYTES: Final = 16
_TRANSIT_S: Final = 0.5

T = TypeVar("T")
Replies = Mapping[NodeId, "Fields | CommandError"]


async def ask_hosts(
    here: CommandedNode, nodes: Iterable[NodeId], id: DeploymentId, salt: str, questions: Mapping[str, Any]
) -> Replies:
    """Ask ``nodes`` for the deployment ``id``. ``questions`` has a dataclass for each part."""
    arguments = {"salt": salt, "except": salted_hash(salt, id)} | {name: asdict(it) for name, it in questions.items()}
    return await ask_each(here, sorted(nodes), ops.SURVEY, arguments, max(PARTS[name][1] for name in questions))


def answers_in(
    replies: Replies, part: str, kind: type[T], decoders: Decoders | None = None
) -> tuple[dict[NodeId, T], dict[NodeId, str]]:
    """Return each host's answer to ``part``, and for each of the other hosts why it has given none."""
    found, failed = dict[NodeId, T](), dict[NodeId, str]()
    for node, reply in sorted(replies.items()):
        if isinstance(reply, CommandError):
            failed[node] = reply.message
        elif part in (errors := read_or_none(dict[str, str], reply.get("errors")) or {}):
            failed[node] = errors[part]
        else:
            try:
                found[node] = read(kind, reply.get(part), bounded=True, decoders=decoders)
            except SpecError as error:
                failed[node] = f"invalid reply: {error}"
    return found, failed


async def answer(here: CommandedNode, command: Command) -> Fields:
    errors: dict[str, str] = {}

    async def answer_part(name: str, handler: str, wait_s: float) -> Fields | None:
        try:
            with rejecting_invalid_arguments():
                return await here.tasks.timeout(here.commands.load(handler)(here, command), wait_s - _TRANSIT_S)
        except CommandError as error:
            errors[name] = error.message
            return None

    asked = {name: answer_part(name, *part) for name, part in PARTS.items() if command[name] is not None}
    return {**await here.tasks.all_of(asked), "errors": errors}
