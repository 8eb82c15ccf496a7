"""``gary agent``: read the agent's flags and settings, then replace this process with the agent.

The agent runs for months. It is started with ``exec`` so that the modules that parse the flags do not stay in memory.
"""

import os
import sys
from pathlib import Path
from typing import Annotated

import typer

from gary.cli.subcommands import subcommand
from gary.config import DECLINABLE, LOG_FORMATS, LOG_LEVELS, PROFILES, encode, resolve
from gary.system.python_subprocess import module_command


@subcommand(
    "gary agent",
    "gary agent --name rack1-a --label zone=a --bind 10.0.0.11:7946",
    "gary agent --decline all --bind-dir /srv --allow-resource volume:media",
    "GARY_STATE_DIR=/srv/gary gary agent --config /etc/gary/gary.toml",
)
def agent(
    config: Annotated[
        Path | None,
        typer.Option(help="TOML configuration file. Default: GARY_CONFIG, or /etc/gary/gary.toml if it exists."),
    ] = None,
    state_dir: Annotated[
        str | None, typer.Option(help="Directory in which the node stores its identity and deployments.")
    ] = None,
    socket: Annotated[
        str | None,
        typer.Option(
            "--socket-path", metavar="PATH", help="Path of the agent's API socket. Default: agent.sock in STATE_DIR."
        ),
    ] = None,
    socket_owner: Annotated[
        str | None,
        typer.Option(metavar="USER", help="Owner of the socket, as a user name or UID. Default: the agent's user."),
    ] = None,
    socket_group: Annotated[
        str | None,
        typer.Option(
            metavar="GROUP", help="Group that may use the socket, as a name or GID. Default: the agent's group."
        ),
    ] = None,
    key_socket_group: Annotated[
        str | None,
        typer.Option(
            metavar="GROUP",
            help="Create keys.sock next to the socket, for this group. Its users can do only what their keys allow.",
        ),
    ] = None,
    bind: Annotated[
        str | None, typer.Option(metavar="HOST:PORT", help="Address to listen on for other nodes. PORT+1 is also used.")
    ] = None,
    advertise: Annotated[
        str | None,
        typer.Option(
            metavar="HOST:PORT", help="Address that other nodes connect to, if it differs from the bind address."
        ),
    ] = None,
    name: Annotated[str | None, typer.Option(help="Name of the node. Default: the host name.")] = None,
    labels: Annotated[
        list[str] | None,
        typer.Option(
            "--label",
            metavar="KEY=VALUE",
            help=(
                "Node label for placement constraints. Replicas are spread over the values of the label 'zone'; "
                "repeatable."
            ),
        ),
    ] = None,
    runtimes: Annotated[
        list[str] | None,
        typer.Option(
            "--runtime",
            metavar="NAME",
            help=(
                "Runtime for containers, docker or process; repeatable. Default: process, and docker if it responds."
            ),
        ),
    ] = None,
    docker_host: Annotated[
        str | None, typer.Option(metavar="ADDRESS", help="Address of the Docker engine, as unix://PATH.")
    ] = None,
    transport: Annotated[str | None, typer.Option(help="Transport for messages between nodes. Default: nng.")] = None,
    profile: Annotated[
        str | None,
        typer.Option(
            metavar="|".join(PROFILES),
            help=(
                "Timeouts for the network between nodes; must be the same on all nodes. Both follow the measured "
                "round trip. wan also tolerates longer delays, at the cost of slower failover. Default: lan."
            ),
        ),
    ] = None,
    containers_max: Annotated[
        str | None, typer.Option(metavar="N", help="Maximum number of containers on this node. Default: 100.")
    ] = None,
    vote_only: Annotated[
        bool | None,
        typer.Option(
            "--vote-only/--no-vote-only",
            help=(
                "Whether this node only votes in failovers. It then uses no engine, and gets no replicas and no copies "
                "of data, but stores documents and secrets. Drain a node before you set this. Default: no."
            ),
        ),
    ] = None,
    declines: Annotated[
        list[str] | None,
        typer.Option(
            "--decline",
            metavar="WHAT",
            help=f"Refuse to run services that need this feature: {', '.join(DECLINABLE)}, or all; repeatable.",
        ),
    ] = None,
    bind_dirs: Annotated[
        list[str] | None,
        typer.Option("--bind-dir", metavar="PATH", help="Allow bind mounts only inside these directories; repeatable."),
    ] = None,
    allowed_resources: Annotated[
        list[str] | None,
        typer.Option(
            "--allow-resource",
            metavar="TYPE:NAME",
            help="Allow only these foreign resources, such as volume:media or log-driver:syslog; repeatable.",
        ),
    ] = None,
    emulates: Annotated[
        list[str] | None,
        typer.Option(
            "--emulate",
            metavar="PLATFORM",
            help="Additional platform that Docker can run through emulation, such as linux/arm64; repeatable.",
        ),
    ] = None,
    gpus: Annotated[
        bool | None,
        typer.Option(
            "--gpus/--no-gpus",
            help="Whether this node offers GPUs to containers. Default: yes if Docker has a GPU toolkit.",
        ),
    ] = None,
    network_port: Annotated[
        str | None,
        typer.Option(
            metavar="PORT",
            help=(
                "UDP port for the private networks that connect containers across hosts. 0 disables these "
                "networks and service name lookup. Default: 51820."
            ),
        ),
    ] = None,
    network_mtu: Annotated[
        str | None, typer.Option(metavar="BYTES", help="MTU of the private networks. Default: 1420.")
    ] = None,
    network_range: Annotated[
        str | None,
        typer.Option(
            metavar="CIDR",
            help="Address pool for private networks. Each new network gets a /20. Default: 10.128.0.0/9.",
        ),
    ] = None,
    network: Annotated[
        str | None,
        typer.Option(metavar="NAME", help="Driver that creates private networks on this host. Default: linux."),
    ] = None,
    content_port: Annotated[
        str | None,
        typer.Option(
            metavar="PORT",
            help=(
                "TCP port for images, files, data and container streams between hosts. Default: the port of --bind "
                "plus 2, or else any free port."
            ),
        ),
    ] = None,
    disk_free_mb: Annotated[
        str | None,
        typer.Option(
            metavar="MB", help="Disk space that stored images must leave free in the state directory. Default: 256."
        ),
    ] = None,
    replication_dir: Annotated[
        str | None,
        typer.Option(
            metavar="DIR",
            help=(
                "Directory for replicated volumes and their snapshots. If it is on btrfs, Gary needs no image files. "
                "Default: image files in the state directory."
            ),
        ),
    ] = None,
    metrics_bind: Annotated[
        str | None,
        typer.Option(
            metavar="HOST:PORT",
            help="Also serve Prometheus /metrics at this TCP address. Default: only on the agent's socket.",
        ),
    ] = None,
    metrics_applications: Annotated[
        bool | None,
        typer.Option(
            "--metrics-applications/--no-metrics-applications",
            help="Add metrics for each application. Whoever reaches the metrics port then sees its name. Default: no.",
        ),
    ] = None,
    vouch: Annotated[
        bool | None,
        typer.Option(
            "--vouch/--no-vouch",
            help=(
                "Whether this node may hold the cluster's CA key, which lets it invite and expel nodes. Default: yes."
            ),
        ),
    ] = None,
    log_format: Annotated[str | None, typer.Option(metavar="|".join(LOG_FORMATS), help="Default: text.")] = None,
    log_level: Annotated[str | None, typer.Option(metavar="|".join(LOG_LEVELS), help="Default: info.")] = None,
) -> None:
    """Run this host's agent in the foreground.

    The agent is the daemon that runs containers on this host and talks to the other nodes. Each flag can also be set in
    the environment (GARY_STATE_DIR, GARY_BIND, GARY_LABELS=k=v,k=v, …) or in gary.toml (state_dir, bind, labels, …).
    Flags override the environment, which overrides the file.
    """
    parameters = dict(locals())  # Each has the name of its setting.
    flags = {setting: value for setting, value in parameters.items() if value != []}
    flags["config"] = str(config) if config else None
    resolved = encode(resolve(flags, os.environ))
    os.execv(sys.executable, module_command("gary.daemon.launch", resolved))
