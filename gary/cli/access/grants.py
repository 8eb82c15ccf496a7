"""The terms of ``gary grant``, and its list of grants."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from gary.cli.connection.client import Client, brief_status
from gary.cli.output.cells import local_time
from gary.cli.output.tables import TextTable
from gary.cli.terminal import (
    print_json,
    print_result,
    print_stderr,
    print_stdout,
    print_warnings,
    progress_message,
    show,
)
from gary.core.commands.node_names import counted
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.access import AdmitReply, GrantLimits, GrantReply, GrantRow

    class ListedGrant(GrantRow):
        """``application`` is None for the cluster. Only a pattern has ``domains`` and ``limits``."""

        application: str | None
        domains: list[str]
        limits: GrantLimits | None


@dataclass(frozen=True, slots=True)
class Terms:
    """``role`` and ``expires_s``, which counts from now, are None unless the user has given them."""

    role: str | None = None
    expires_s: int | None = None
    revoke: bool = False
    name: str | None = None

    @property
    def options(self) -> dict[str, object]:
        expires = self.expires_s and f"{self.expires_s}s"
        return {"--role": self.role, "--expires": expires, "--revoke": self.revoke, "--name": self.name}

    def apply(self, agent: Client, app: str, operator: str) -> GrantReply:
        if self.role or self.expires_s or self.name:
            terms = {"role": self.role, "expires_s": self.expires_s, "name": self.name}
            answer = agent.call(ops.GRANT_ROLE, app=app, operator=operator, **terms)
        else:
            answer = agent.call(ops.GRANT, app=app, operator=operator, revoke=self.revoke)
        return with_warnings_printed(answer)

    def report(
        self, agent: Client, key: str, subject: str, answer: GrantReply | AdmitReply, *details: str, as_json: bool
    ) -> None:
        """Print the outcome. After a revocation, that includes the grants that the key still has."""
        remaining = grants_of(agent, key) if self.revoke else []
        if as_json:
            print_json({**answer, "remaining": remaining} if self.revoke else answer)
            return
        print_stdout(self._outcome(key, subject, answer, remaining), *details)
        if remaining:
            print_stdout("the key still has these grants:")
            print_stdout(*(f"  {row['application'] or 'the cluster'}: {row['role']}" for row in remaining))
            print_stdout(f"to revoke them all, for ever: {shell_command('gary grant --everywhere {} --revoke', key)}")

    def _outcome(self, key: str, subject: str, answer: GrantReply | AdmitReply, remaining: list[ListedGrant]) -> str:
        if self.revoke:
            return (
                f"revoked the grant of {key} for {subject}" if remaining else f"{key} no longer has access to {subject}"
            )
        until = f" until {local_time(expires_at)}" if (expires_at := answer.get("expires_at")) else ""
        return f"{key} now has access to {subject}" + (f" with the role {self.role}" if self.role else "") + until


def with_warnings_printed(answer: GrantReply) -> GrantReply:
    print_warnings(answer.get("warnings", ()))
    return answer


def revoke_everywhere(agent: Client, operator: str, *, as_json: bool) -> None:
    with progress_message("revoking the key"):
        answer = with_warnings_printed(agent.call(ops.REVOKE_KEY, operator=operator))
    lines = (
        f"{answer['operator']} is revoked everywhere, for ever",
        "check 'gary grant --list' for keys that it granted",
    )
    print_result(answer, "; ".join(lines), as_json=as_json)


def grants_of(agent: Client, key: str) -> list[ListedGrant]:
    """Return the key's valid grants, as far as this user may see them."""
    return [row for row in _all_rows(agent, None) if row["key"] == key and not row["expired"]]


def _all_rows(agent: Client, app: str | None) -> list[ListedGrant]:
    """Return the grants for the cluster, and for ``app`` or all deployments. A warning names each missing part."""
    with progress_message("reading the grants"):
        rows = list(_if_available("the cluster", partial(_rows_of_cluster, agent)))
        if app:
            return rows + _rows_of(agent, app)
        listing = agent.call(ops.PS)
        for name in (row["name"] for row in listing["deployments"]):
            rows += _if_available(name, partial(_rows_of, agent, name))
    if missing := len(listing.get("withheld", ())) + len(listing["unanswered"]):
        print_stderr(f"warning: cannot list the grants for {counted(missing, 'other application')}; see 'gary ps'")
    return rows


def print_grants(agent: Client, app: str | None, *, as_json: bool) -> None:
    rows = _all_rows(agent, app)
    if as_json:
        print_json({"grants": rows})
        return
    table = TextTable("SCOPE", "KEY", "ROLE", "EXPIRES")
    for row in rows:
        expiry = "expired" if row["expired"] else local_time(row["expires_at"]) if row["expires_at"] else "never"
        scope = " ".join([row["application"] or "(cluster)", *row["domains"]])
        table.add(scope, [*filter(None, (row.get("name"), row["key"]))], row["role"], expiry)
    show(table if rows else "no grants to show")
    for row in rows:
        if limits := row.get("limits"):
            total = counted(limits["containers"], "container")
            each = f"each with {limits['memory_mib']} MiB and {limits['processes']} processes"
            print_stdout(f"{row['application']} ({row['key'][:8]}): {total}, {each}")


def _if_available(scope: str, read: Callable[[], list[ListedGrant]]) -> Iterator[ListedGrant]:
    try:
        yield from read()
    except CommandError as error:
        reason = "your key has no role for it" if error.code is ErrorCode.REFUSED else error.message
        print_stderr(f"warning: cannot list the grants for {scope}: {reason}")


def _rows_of_cluster(agent: Client) -> list[ListedGrant]:
    trust = agent.call(ops.TRUST)
    patterns = (_rows([each], each["pattern"])[0] for each in trust["pattern_grants"])
    return [*_rows(trust["grants"], None), *patterns]


def _rows_of(agent: Client, app: str) -> list[ListedGrant]:
    return _rows(brief_status(agent, app)["grants"], app)


def _rows(grants: list[GrantRow], application: str | None) -> list[ListedGrant]:
    return [{"application": application, "domains": [], "limits": None, **grant} for grant in grants]
