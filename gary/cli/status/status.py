"""``gary status``: show an application's replicas and their health, once or with ``--watch``."""

from typing import TYPE_CHECKING, Annotated

import typer

from gary.cli.application_names import application, hint_if_service_name
from gary.cli.connection.client import Client, brief_status
from gary.cli.deploy.deploy_steps import published_lines, warn_about_networks
from gary.cli.options import AsJson, OptionalApp, Verbose, client
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_json, show
from gary.model.errors import CommandError
from gary.protocol import operations as ops
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from rich.console import RenderableType

    from gary.protocol.replies.status import StatusReply


def _page(agent: Client, answer: "StatusReply", *, is_verbose: bool) -> "RenderableType":
    from gary.cli.deploy.progress_output import url_lines
    from gary.cli.status.protection import loss_lines
    from gary.cli.status.status_output import status_page
    from gary.cli.status.status_summary import summary_page

    if "network" in answer:
        return status_page(answer)
    name = answer["name"]
    losses = loss_lines(agent.call, name)
    if is_verbose:
        return status_page(answer, losses)
    commands = _possible_commands(agent, name) if "backup" in answer else {}
    return summary_page(answer, [*url_lines(answer), *published_lines(agent, name, answer)], losses, commands)


def _possible_commands(agent: Client, name: str) -> dict[str, str]:
    """Return the command of each possible action. The status is still worth showing without them."""
    try:
        return {row["action"]: row["command"] for row in agent.call(ops.ACTIONS, app=name)["actions"]}
    except CommandError:
        return {}


@subcommand("gary status shop", "gary status shop --verbose", "gary status --watch")
def status(
    context: typer.Context,
    app: OptionalApp = None,
    watch: Annotated[
        bool, typer.Option("--watch", "-w", help="Show each replica, and follow its changes until Ctrl-C.")
    ] = False,
    as_json: AsJson = False,
    verbose: Verbose = False,
) -> None:
    """Show an application's addresses, nodes, protection and problems.

    The application is 'whole' if all replicas are healthy and up to date, 'degraded' if a replica is failing, has no
    node or cannot replicate its data, 'stopped' if all its services are, and 'converging' otherwise. It 'needs
    attention' if it has another problem, such as a failed backup.

    --verbose adds each replica, such as web/1, or probe/node-1 for a global service. CURRENT shows whether it runs the
    latest generation of the deployment. Its STATE is one of:

      \b
      starting   the container is not healthy yet
      healthy    the container is running and passes its health check, if any
      failing    the container exited, is unhealthy or cannot start
      paused     the container was paused with 'docker pause'
      unassigned no node runs the replica; 'unkept' in JSON
      held       the replica is reserved for a node that is down, usually
                 because its data is there; see 'gary release', or
                 'gary promote' if the data is replicated
      stopping   the node has given up the replica; 'withdrawn' in JSON

    Jobs show 'scheduled', 'running', 'completed' or 'failed'. A MEMBER is a node that stores the deployment: a 'runner'
    also runs replicas, and a 'witness' runs none. A witness that has replicated data shows as 'keeps copies'. HELD BY
    lists the nodes that have an image. The HOLDER of an ADDRESS is the node that clients reach at that floating
    address.

    For replicated data, each copy is listed with its age and its traffic. It is late if it is missing or older than
    max_data_loss.
    """
    agent = client(context)
    name = application(agent, app)

    def fetch_status() -> "StatusReply":
        with hint_if_service_name(agent, name, lambda found: shell_command("gary status {}", found)):
            return agent.call(ops.STATUS, app=name) if as_json else brief_status(agent, name)

    if watch:
        from gary.cli.output import live
        from gary.cli.status import status_watch

        live.watch(live.polled(fetch_status, status_watch.INTERVAL_S), status_watch.page, as_json=as_json)
        return
    answer = fetch_status()
    if as_json:
        print_json(answer)
        return
    show(_page(agent, answer, is_verbose=verbose))
    warn_about_networks(answer)
