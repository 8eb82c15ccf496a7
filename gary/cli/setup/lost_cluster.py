"""Decides with the user whether ``gary setup`` replaces the cluster of a context, of which no agent answers."""

from __future__ import annotations

from collections.abc import Sequence

from gary.cli.setup.facts import HostFacts
from gary.cli.setup.plan import survivors
from gary.cli.setup.session import Session
from gary.cli.terminal import ask_yes_or_no
from gary.model.errors import CommandError, ErrorCode
from gary.text.shell_commands import shell_command


def replaces_cluster(session: Session, hosts: Sequence[HostFacts], *, is_wanted: bool) -> bool:
    """Return whether the chosen hosts replace it. ``is_wanted``: ``--new-cluster``. Raises ``CommandError``."""
    cluster = f"the cluster of the context {session.context}"
    if alive := survivors(hosts, session.cluster):
        if is_wanted:
            hint = "to add hosts to it, leave out --new-cluster; to set up another cluster, add --context NAME"
            raise CommandError(ErrorCode.REFUSED, f"cannot replace {cluster}: it still runs on {alive[0]}", hint)
        return False
    if not session.unchosen:  # No host is given up. A stopped agent may still have the cluster.
        return bool(session.cluster) and not any(host.has_state and host.agent is None for host in hosts)
    names = ", ".join(host.name for host in session.unchosen)
    question = f"Gary cannot find {cluster} on {names}. If all its hosts are lost, replace it with a new cluster?"
    if is_wanted or (session.may_ask and ask_yes_or_no(question)):
        return True
    hint = (
        "if all its hosts are lost, add --new-cluster; if one is only slow, list it too; to set up another cluster, "
        "add --context NAME"
    )
    raise CommandError(ErrorCode.UNAVAILABLE, f"cannot find {cluster}: none of its agents answers on {names}", hint)


def replacement_notes(session: Session) -> list[str]:
    replaced = (
        f"A new cluster replaces that of the context {session.context}, and has none of its applications or data."
    )
    command = shell_command("gary --context {} ps", session.old_context)
    kept = f"The old hosts are not changed. If they return, use them with: {command}"
    return [replaced, kept] if session.unchosen else [replaced]
