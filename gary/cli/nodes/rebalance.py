"""``gary rebalance``: spread an application's stateless replicas over the nodes again."""

from typing import TYPE_CHECKING, Annotated

import typer

from gary.cli.application_names import applications
from gary.cli.connection.client import Client
from gary.cli.connection.streamed_result import final_result
from gary.cli.deploy.deploy_steps import explain_ctrl_c
from gary.cli.exit_codes import NotConverged
from gary.cli.options import AsJson, client
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_stderr, print_stdout
from gary.model.errors import CommandError
from gary.protocol import operations as ops
from gary.protocol.operations import REBALANCE_TIMEOUT_S

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import RebalanceReply


@subcommand("gary rebalance", "gary rebalance shop --dry-run")
def rebalance(
    context: typer.Context,
    app: Annotated[
        str | None,
        typer.Argument(metavar="[APP]", help="Name of the application. Default: all of them."),
    ] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show what would move, and change nothing.")] = False,
    timeout_s: Annotated[
        float, typer.Option("--timeout", metavar="SECONDS", help="Maximum time to spend on each application.")
    ] = REBALANCE_TIMEOUT_S,
    as_json: AsJson = False,
) -> None:
    """Spread stateless replicas over the nodes again, one at a time.

    Use it after a node has returned or joined. It also moves the replicas whose node no longer satisfies their
    placement constraints, and large replicas to hosts with more free memory. Each replacement is healthy before the
    old container stops. Stateful replicas stay.
    """
    agent, problems = client(context), list[str]()
    names = applications(agent) if app is None else [app.lower()]
    if not names:
        print_stderr("no applications found")
    for name in names:
        try:
            problems += _rebalance(agent, name, timeout_s, dry_run=dry_run, as_json=as_json)
        except CommandError as error:
            if len(names) == 1:
                raise
            problems.append(f"{name}: {error.message}")
    if problems:
        raise NotConverged(*problems)


def _rebalance(agent: Client, name: str, timeout_s: float, *, dry_run: bool, as_json: bool) -> list[str]:
    """Rebalance one application, and print the result. Return a line for each replica that should move and did not."""
    with explain_ctrl_c("interrupted; no further replica moves", name):
        items = agent.stream(ops.REBALANCE, app=name, dry_run=dry_run, timeout_s=timeout_s)
        result = final_result(
            items,
            lambda item: item if "moves" in item else None,
            f"the rebalance of {name} had finished",
            as_json=as_json,
        )
    if not as_json:
        print_stdout(*_lines(name, result, dry_run=dry_run))
    failed = {row["slot"]: row for row in result["failed"]}
    problems = [f"cannot move {name}/{slot} from {row['from']}: {row['reason']}" for slot, row in failed.items()]
    for row in (row for row in result["violations"] if row["slot"] not in failed):
        why = "it is stateful" if row["stateful"] else "no other node can take it now"
        problem = f"{name}/{row['slot']} stays on {row['node_name']}, where {row['reason']}: {why}"
        if dry_run or row["stateful"]:
            print_stderr(f"warning: {problem}")
        else:
            problems.append(problem)
    return problems


def _lines(name: str, result: "RebalanceReply", *, dry_run: bool) -> list[str]:
    verb = "would move" if dry_run else "moved"
    lines = [
        f"{verb} {name}/{row['slot']} from {row['from']} to {row['to']}: {row['reason']}" for row in result["moves"]
    ]
    if result.get("truncated"):
        lines.append(f"more replicas of {name} would move")
    return lines or ([] if result["failed"] else [f"{name}: nothing to move"])
