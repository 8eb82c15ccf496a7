"""``gary setup`` and ``gary uninstall``: install, upgrade and remove Gary on hosts, over ssh."""

import os
from ipaddress import ip_network
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from gary.cli.exit_codes import BadInput
from gary.cli.options import CHOICE, AsJson, Yes
from gary.cli.subcommands import subcommand

if TYPE_CHECKING:
    from gary.core.host.host_policy import Policy

Hosts = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="[[USER@]HOST[:PORT]]...",
        help="Hosts to log in to with ssh, as root or as a user with sudo. Default: all hosts of the context.",
    ),
]
DryRun = Annotated[bool, typer.Option("--dry-run", help="Show the plan, and change nothing.")]
ContextName = Annotated[
    str | None,
    typer.Option(
        "--context",
        metavar="NAME",
        help="Name under which the cluster's hosts are remembered. Default: the current context, or 'default'.",
    ),
]


@subcommand(
    "gary setup root@node-1 root@node-2 root@node-3",
    "gary setup admin@node-4 --dry-run",
    "gary setup root@node-3 --label zone=b",
    "gary setup root@test-1 --context staging",
    "gary setup root@node-1 root@node-2 --voter admin@raspberrypi",
    "gary setup --upgrade",
    "gary setup --reboot --run 'apt-get update && apt-get --yes upgrade'",
    "gary setup --decline all --bind-dir /srv/media",
)
def setup(
    context: typer.Context,
    hosts: Hosts = None,
    name: ContextName = None,
    voter: Annotated[
        str | None,
        typer.Option(
            metavar="[USER@]HOST[:PORT]",
            help=(
                "Add this machine only to vote, so that two hosts can fail over. It gets no replicas and no copies of "
                "data, and needs neither Docker nor btrfs. It still stores the applications' documents and secrets."
            ),
        ),
    ] = None,
    subnet: Annotated[
        str | None,
        typer.Option(
            metavar="CIDR",
            help=(
                "Subnet in which the hosts reach each other, such as a private network or a VPN. Default: that of the "
                "address at which ssh reaches the first host."
            ),
        ),
    ] = None,
    labels: Annotated[
        list[str] | None,
        typer.Option(
            "--label",
            metavar="KEY=VALUE",
            help=(
                "Give the hosts this label for placement constraints, and keep their others. Replicas are spread over "
                "the values of the label 'zone'; repeatable."
            ),
        ),
    ] = None,
    new_cluster: Annotated[
        bool,
        typer.Option(
            "--new-cluster",
            help="Replace the context's cluster, if all its hosts are lost. They are remembered as another context.",
        ),
    ] = False,
    upgrade: Annotated[
        bool, typer.Option("--upgrade", help="Upgrade the hosts that run an older version. Containers keep running.")
    ] = False,
    reboot: Annotated[
        bool,
        typer.Option(
            "--reboot",
            help="Only reboot the hosts, one at a time. Each is drained first, and its replicated services move away.",
        ),
    ] = False,
    command: Annotated[
        str | None,
        typer.Option(
            "--run",
            metavar="COMMAND",
            help="With --reboot: run this shell command as root on each drained host, without a terminal.",
        ),
    ] = None,
    force: Annotated[
        bool,
        typer.Option("--force", help="Upgrade or reboot although the cluster has problems. A new one still stops it."),
    ] = False,
    timeout_s: Annotated[
        int,
        typer.Option(
            "--timeout",
            metavar="SECONDS",
            min=1,
            max=86_400,
            help="Maximum time to wait for an agent, a drain or a healthy cluster.",
        ),
    ] = 120,
    package: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE",
            exists=True,
            dir_okay=False,
            help="Install this package from 'make package'. Default: each host builds its own, with files from PyPI.",
        ),
    ] = None,
    decline: Annotated[
        str | None,
        typer.Option(
            metavar="all",
            help=(
                "Make the hosts refuse services with host access, so that root on one host is not root on the others. "
                "Hosts that you add later do the same."
            ),
        ),
    ] = None,
    bind_dirs: Annotated[
        list[str] | None,
        typer.Option("--bind-dir", metavar="DIR", help="With --decline: allow bind mounts in DIR; repeatable."),
    ] = None,
    allowed_resources: Annotated[
        list[str] | None,
        typer.Option(
            "--allow-resource",
            metavar="TYPE:NAME",
            help="With --decline: allow this, such as address:192.0.2.10 or volume:media; repeatable.",
        ),
    ] = None,
    dry_run: DryRun = False,
    yes: Yes = False,
    as_json: AsJson = False,
) -> None:
    """Install Gary on hosts over ssh, and join them into a cluster.

    The command shows its plan and asks. It then tests the ports between the hosts, installs Docker where it is missing
    and this version of Gary, joins the hosts, makes your key an admin of the cluster, and runs 'gary doctor'. Later
    commands use these hosts.

    Run it again to add a host, or to continue after an error. A new host with the name of a dead node replaces it, and
    that node is expelled. It refuses a host that belongs to another cluster, and deletes no data. Hosts need Debian 12
    or later, or Ubuntu 22.04 or later.

    With --reboot, the plan names each service that will be down. After each host, the command waits until all
    applications and copies are as before. It stops at the first problem, and continues if you repeat it within a day.
    """
    from gary.cli.setup.plan import Wishes
    from gary.cli.setup.reboots.rebooting import RebootOptions, reboot_hosts
    from gary.cli.setup.session import Session
    from gary.cli.setup.setting_up import set_up
    from gary.config import parse_labels

    if force and not (upgrade or reboot):
        raise BadInput("--force needs --upgrade or --reboot")
    if command is not None and not (reboot and command.strip()):
        raise BadInput("--run needs a command, and --reboot")
    if reboot and any((voter, subnet, labels, new_cluster, upgrade, package, decline, bind_dirs, allowed_resources)):
        raise BadInput("--reboot cannot be combined with other changes to the hosts", hint="use two commands")
    try:
        network = None if subnet is None else ip_network(subnet, strict=False)
    except ValueError as error:
        raise BadInput(f"invalid subnet {subnet!r}: expected one such as 10.0.0.0/24") from error
    try:
        wanted = parse_labels(labels or [])
    except ValueError as error:
        raise BadInput(str(error)) from error
    policy = _policy(decline, bind_dirs or [], allowed_resources or [])
    wishes = Wishes(network, upgrade, force, timeout_s, package, policy, is_new_cluster=new_cluster, labels=wanted)
    voters = [] if voter is None else [voter]
    hosts = [*(hosts or []), *voters]
    with Session(context.meta[CHOICE], name, hosts, is_dry_run=dry_run, is_confirmed=yes, as_json=as_json) as run:
        if reboot:
            reboot_hosts(run, RebootOptions(command or "", force, timeout_s))
        else:
            set_up(run, wishes, voters)


def _policy(decline: str | None, bind_dirs: list[str], allowed_resources: list[str]) -> "Policy":
    from gary.config import resolve
    from gary.core.host.host_policy import ALL, Policy

    if decline not in (None, ALL):
        raise BadInput(f"invalid --decline {decline!r}: expected all", hint="set single kinds in /etc/gary/gary.toml")
    if decline is None and (bind_dirs or allowed_resources):
        raise BadInput("--bind-dir and --allow-resource need --decline all")
    flags = {
        "config": os.devnull,
        "state_dir": "/var/lib/gary",
        "bind_dirs": bind_dirs,
        "allowed_resources": allowed_resources,
    }
    config = resolve(flags, {})
    return Policy((ALL,), config.bind_dirs, (), config.allowed_resources) if decline else Policy()


@subcommand("gary uninstall root@node-3", "gary uninstall --context staging")
def uninstall(
    context: typer.Context,
    hosts: Hosts = None,
    name: ContextName = None,
    dry_run: DryRun = False,
    yes: Yes = False,
    as_json: AsJson = False,
) -> None:
    """Remove Gary from hosts over ssh, and keep their data.

    If the cluster has other nodes, each host first leaves it, and moves its replicas and their data there. Gary's
    containers on the hosts are stopped, and its package, mounts and firewall rules are removed.

    Docker, volumes, /etc/gary and /var/lib/gary stay. After you uninstall a whole cluster, 'gary setup' brings it back
    with its applications.

    Docker Compose cannot read replicated data. To use it without Gary, first run 'gary remove APP' and
    'gary export-data APP'. The plan names these applications.
    """
    from gary.cli.setup.session import Session
    from gary.cli.setup.uninstalling import uninstall_from

    with Session(context.meta[CHOICE], name, hosts or [], is_dry_run=dry_run, is_confirmed=yes, as_json=as_json) as run:
        uninstall_from(run)
