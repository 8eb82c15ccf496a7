"""The steps of ``gary uninstall``."""

from __future__ import annotations

from collections.abc import Container, Sequence

from gary.cli.setup.facts import HostFacts
from gary.cli.setup.host_containers import check_engine, stop_containers
from gary.cli.setup.plan import leavers
from gary.cli.setup.progress import Steps
from gary.cli.setup.session import Host, Session, on_each
from gary.cli.status.what_if_facts import protection_lines
from gary.cli.terminal import print_json, print_stdout
from gary.core.commands.node_names import counted
from gary.model.errors import CommandError, ErrorCode
from gary.text.shell_commands import shell_command

LEAVE_TIMEOUT_S = 3600


def uninstall_from(session: Session) -> None:
    hosts = session.log_in(with_remembered=False)
    for host in hosts:
        if host.facts.other_install:
            message = f"cannot uninstall {host.name}: {host.facts.other_install} is not from the Debian package"
            raise CommandError(ErrorCode.REFUSED, message, "remove Gary with the program that installed it")
    on_each(hosts, check_engine)  # This fails before any change if a host's Docker does not answer.
    leaving = leavers([host.facts for host in hosts])
    rows = [
        {
            "host": host.name,
            "ssh": host.shell.address.written,
            "system": host.facts.system,
            "replicated_data": sorted(_left_replicated(host.facts, leaving)),
            "steps": [
                *(["move its replicas and their data away, and leave the cluster"] if host.name in leaving else []),
                "stop Gary's containers",
                "remove Gary's package, mounts and firewall rules",
            ],
        }
        for host in hosts
    ]
    stopping = sorted(
        {name for h in hosts if h.facts.agent and h.name not in leaving for name in h.facts.agent.applications}
    )
    warnings = protection_warnings([host for host in hosts if host.name in leaving])
    fields = {"warnings": warnings} if warnings else {}
    notes = [
        *([f"These applications stop: {', '.join(stopping)}."] if stopping else []),
        *(f"Warning: {line}." for line in warnings),
        "Docker, volumes, /etc/gary and /var/lib/gary stay.",
        *replicated_data_notes([host.facts for host in hosts], leaving),
    ]
    if not session.agree(rows, notes, **fields):
        return
    with Steps() as steps:

        def stop_agent(host: Host) -> None:
            with steps.step(host.name, "stopping the agent"):
                host.shell.run("stop_the_agent")

        def remove(host: Host) -> None:
            with steps.step(host.name, "stopping the containers"):
                stop_containers(host)
            with steps.step(host.name, "removing Gary"):
                for function in ("remove_the_network", "unmount_the_data", "remove_the_package"):
                    host.shell.run(function)

        for host in (host for host in hosts if host.name in leaving):
            with steps.step(host.name, "leaving the cluster"):
                host.shell.gary("leave", "--move-data", "--timeout", str(LEAVE_TIMEOUT_S))
        on_each(hosts, stop_agent)
        on_each(hosts, remove)
    session.remember(removed=[host.shell.address for host in hosts])
    if session.as_json:
        print_json({"context": session.context, "dry_run": False, "hosts": rows, **fields})
    else:
        print_stdout(f"removed Gary from {counted(len(hosts), 'host')}; the data is still there")
        if not leaving and any(row["replicated_data"] for row in rows):
            setup = shell_command("gary setup {}", [host.shell.address.written for host in hosts])
            print_stdout(f"to export the replicated data later, first bring Gary back with: {setup}")


def protection_warnings(leaving: Sequence[Host]) -> list[str]:
    """Return which services have less protection once these hosts have left."""
    if not leaving:
        return []
    unchecked = "cannot check which applications lose protection"
    try:
        loss = leaving[0].shell.gary("what-if", *(host.facts.agent.node for host in leaving if host.facts.agent))
    except CommandError as error:
        return [f"{unchecked}: {error.message}"]
    return [*protection_lines(loss), *(f"{unchecked}: {line}" for line in loss["left_out"])]


def replicated_data_notes(hosts: Sequence[HostFacts], leaving: Container[str]) -> list[str]:
    """Return the commands that make the hosts' replicated data usable without Gary. They need the agents."""
    if not (names := sorted({name for host in hosts for name in _left_replicated(host, leaving)})):
        return []
    deployed = {name for host in hosts if host.agent for name in host.agent.deployments}
    lines = ["Docker Compose cannot read replicated data. To use it without Gary, run this before you uninstall:"]
    for name in names:
        lines += [f"  {shell_command('gary remove {}', name)}"] if name in deployed else []
        lines += [f"  {shell_command('gary export-data {}', name)}"]
    return lines


def _left_replicated(host: HostFacts, leaving: Container[str]) -> frozenset[str]:
    """A host that leaves moves the data of deployed applications away, but not that of removed ones."""
    if host.agent is None:
        return frozenset()
    return host.agent.replicated.difference(host.agent.deployments if host.name in leaving else ())
