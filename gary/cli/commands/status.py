"""``gary status``: show an application's replicas and their health, once or with ``--watch``."""

from typing import Annotated

import typer

from gary import operations as ops
from gary.cli.application_names import application, hint_if_service_name
from gary.cli.client import Answer, Client, brief_status
from gary.cli.deploy_steps import warn_about_networks
from gary.cli.options import AsJson, OptionalApp, client
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_json, print_stderr, show
from gary.shell_commands import shell_command


def _losses(agent: Client, app: str) -> list[str]:
    from gary.cli.protection import loss_lines

    return loss_lines(agent.call, app)


@subcommand("gary status shop", "gary status --watch")
def status(
    context: typer.Context,
    app: OptionalApp = None,
    watch: Annotated[
        bool, typer.Option("--watch", "-w", help="Refresh the status whenever it changes, until Ctrl-C.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Show an application's replicas, and why any are not healthy.

    The application's state is 'whole' if all replicas are healthy and up to date, 'degraded' if a replica is failing,
    has no node or cannot replicate its data, and 'converging' otherwise. The generation is the version number
    of the deployment.

    A SLOT is one replica, such as web/1, or probe/node-1 for a global service. CURRENT shows whether it runs the latest
    version. Its STATE is one of:

      \b
      starting   the container is not healthy yet
      healthy    the container is running and passes its health check, if any
      failing    the container exited, is unhealthy or cannot start
      paused     the container was paused with 'docker pause'
      unkept     no node is assigned to the replica
      held       the replica is reserved for a node that is down, usually
                 because its data is there; see 'gary release', or
                 'gary promote' if the data is replicated
      withdrawn  the node has given up the replica

    Jobs show 'scheduled', 'running', 'completed' or 'failed'. A MEMBER is a node that stores the deployment: a 'runner'
    also runs replicas, a 'witness' only stores a copy. HELD BY lists the nodes that have an image. The HOLDER of an
    ADDRESS is the node that clients reach at that floating address.

    For replicated data, each copy is listed with its age and its traffic. It is late if it is missing or older than
    max_data_loss.
    """
    agent = client(context)
    name = application(agent, app)

    def fetch_status() -> Answer:
        with hint_if_service_name(agent, name, lambda found: shell_command("gary status {}", found)):
            return agent.call(ops.STATUS, app=name) if as_json else brief_status(agent, name)

    if watch:
        from gary.cli.output import live, status_watch

        live.watch(live.polled(fetch_status, status_watch.INTERVAL_S), status_watch.page, as_json=as_json)
        return
    answer = fetch_status()
    if as_json:
        print_json(answer)
        return
    from gary.cli.output.status import status_page

    show(status_page(answer, _losses(agent, name) if answer.get("replication") else ()))
    warn_about_networks(answer)
    if answer.get("upgrade_has_ended") is False:
        print_stderr("the cluster's upgrade to a new Gary version is not finished; see 'gary upgrade'")
