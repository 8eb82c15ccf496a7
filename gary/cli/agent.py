"""``gary agent``: read the settings, then become the agent.

The agent runs for months. It gets a new process image, so that the modules which this command has needed to read its
flags do not stay in memory.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import Annotated

import typer

from gary.cli.exits import reports_errors
from gary.cli.options import example
from gary.config import DECLINABLE, LOG_FORMATS, LOG_LEVELS, PROFILES, encode, resolve
from gary.interpreter import module_command


def add_to(app: typer.Typer) -> None:
    app.command(
        epilog=example(
            "gary agent",
            "gary agent --name rack1-a --label zone=a --bind 10.0.0.11:7946",
            "gary agent --decline privileged --decline engine-socket --bind-dir /srv",
            "GARY_STATE_DIR=/srv/gary gary agent --config /etc/gary/gary.toml",
        )
    )(agent)


@reports_errors
def agent(
    config: Annotated[
        Path | None, typer.Option(help="Settings as TOML. Default: GARY_CONFIG, or /etc/gary/gary.toml if it is there.")
    ] = None,
    state_dir: Annotated[str | None, typer.Option(help="Where the node keeps its identity and its documents.")] = None,
    socket: Annotated[
        str | None,
        typer.Option("--socket-path", metavar="PATH", help="The agent's socket. Default: agent.sock in STATE_DIR."),
    ] = None,
    socket_owner: Annotated[
        str | None,
        typer.Option(metavar="USER", help="Whose the socket is, by name or number. Default: the agent's user."),
    ] = None,
    socket_group: Annotated[
        str | None,
        typer.Option(metavar="GROUP", help="Who else may use it, by name or number. Default: the agent's group."),
    ] = None,
    bind: Annotated[
        str | None, typer.Option(metavar="HOST:PORT", help="Listen here for other nodes; PORT+1 is used as well.")
    ] = None,
    advertise: Annotated[
        str | None,
        typer.Option(metavar="HOST:PORT", help="The address that other nodes dial, if it is not the bound one."),
    ] = None,
    name: Annotated[str | None, typer.Option(help="The node's name. Default: the host's.")] = None,
    labels: Annotated[
        list[str] | None,
        typer.Option("--label", metavar="KEY=VALUE", help="For constraints, and zone=... to spread over; repeatable."),
    ] = None,
    runtimes: Annotated[
        list[str] | None,
        typer.Option(
            "--runtime",
            metavar="NAME",
            help="docker or process; repeatable. Default: docker if it answers, and process.",
        ),
    ] = None,
    docker_host: Annotated[
        str | None, typer.Option(metavar="ADDRESS", help="The engine's address, unix://PATH.")
    ] = None,
    transport: Annotated[str | None, typer.Option(help="How nodes talk to each other. Default: nng.")] = None,
    profile: Annotated[
        str | None,
        typer.Option(
            metavar="|".join(PROFILES),
            help="Timing for the network between nodes, the same on all: wan for round trips of up to some hundred "
            "milliseconds, with slower failover. Default: lan.",
        ),
    ] = None,
    containers_max: Annotated[
        str | None, typer.Option(metavar="N", help="Take on at most N containers. Default: 100.")
    ] = None,
    declines: Annotated[
        list[str] | None,
        typer.Option(
            "--decline", metavar="WHAT", help=f"Never run what needs this: {', '.join(DECLINABLE)}; repeatable."
        ),
    ] = None,
    bind_dirs: Annotated[
        list[str] | None,
        typer.Option("--bind-dir", metavar="PATH", help="Decline bind mounts outside these directories; repeatable."),
    ] = None,
    emulates: Annotated[
        list[str] | None,
        typer.Option("--emulate", metavar="PLATFORM", help="The engine also runs this, as linux/arm64; repeatable."),
    ] = None,
    gpus: Annotated[
        bool | None,
        typer.Option("--gpus/--no-gpus", help="Whether the engine has GPUs. Default: if it has a toolkit for them."),
    ] = None,
    network_port: Annotated[
        str | None,
        typer.Option(
            metavar="PORT",
            help="Containers of one application reach each other by name, on all hosts, through this UDP port. "
            "0: they do not. Default: 51820.",
        ),
    ] = None,
    network_mtu: Annotated[
        str | None, typer.Option(metavar="BYTES", help="The largest packet between them. Default: 1420.")
    ] = None,
    network_range: Annotated[
        str | None,
        typer.Option(
            metavar="CIDR", help="Private addresses, of which each new network takes a /20. Default: 10.128.0.0/9."
        ),
    ] = None,
    network: Annotated[
        str | None, typer.Option(metavar="NAME", help="What makes private networks on this host. Default: linux.")
    ] = None,
    content_port: Annotated[
        str | None,
        typer.Option(
            metavar="PORT",
            help="The TCP port at which images travel between hosts. Default: two above that of --bind, else any.",
        ),
    ] = None,
    disk_free_mb: Annotated[
        str | None,
        typer.Option(metavar="MB", help="How much of the state directory's disk images leave free. Default: 256."),
    ] = None,
    metrics_bind: Annotated[
        str | None,
        typer.Option(metavar="HOST:PORT", help="Serve /metrics over TCP as well. Default: only on the socket."),
    ] = None,
    vouch: Annotated[
        bool | None,
        typer.Option(
            "--vouch/--no-vouch",
            help="Whether this node may hold the key that lets others into the cluster. Default: it may.",
        ),
    ] = None,
    log_format: Annotated[str | None, typer.Option(metavar="|".join(LOG_FORMATS), help="Default: text.")] = None,
    log_level: Annotated[str | None, typer.Option(metavar="|".join(LOG_LEVELS), help="Default: info.")] = None,
) -> None:
    """Run this host's agent in the foreground.

    Each flag can also be set in the environment (GARY_STATE_DIR, GARY_BIND, GARY_LABELS=k=v,k=v, …) and in gary.toml
    (state_dir, bind, labels, …). A flag wins over the environment, and that over the file.
    """
    flags: dict[str, object] = {
        "config": str(config) if config else None,
        "state_dir": state_dir,
        "socket": socket,
        "socket_owner": socket_owner,
        "socket_group": socket_group,
        "bind": bind,
        "advertise": advertise,
        "name": name,
        "labels": labels or None,
        "runtimes": runtimes or None,
        "docker_host": docker_host,
        "transport": transport,
        "profile": profile,
        "containers_max": containers_max,
        "declines": declines or None,
        "bind_dirs": bind_dirs or None,
        "emulates": emulates or None,
        "gpus": gpus,
        "network_port": network_port,
        "network_mtu": network_mtu,
        "network_range": network_range,
        "network": network,
        "content_port": content_port,
        "disk_free_mb": disk_free_mb,
        "metrics_bind": metrics_bind,
        "vouch": vouch,
        "log_format": log_format,
        "log_level": log_level,
    }
    resolved = encode(resolve(flags, os.environ))
    os.execv(sys.executable, module_command("gary.daemon.launch", resolved))
