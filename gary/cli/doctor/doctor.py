"""``gary doctor``: diagnose problems with this host, through its agent if one is running, or else locally."""

import os
from collections.abc import Mapping
from typing import TYPE_CHECKING

import typer

from gary.cli.exit_codes import FAILED, AgentUnreachable
from gary.cli.options import AsJson, Verbose, client
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_json, progress_message, show
from gary.model.errors import ConfigError
from gary.protocol import operations as ops

if TYPE_CHECKING:
    from gary.core.commands.doctor.facts import HostFacts
    from gary.core.host.engines import EngineFacts
    from gary.protocol.replies.diagnostics import DoctorOutput

ENGINE_TIMEOUT_S = 2.0


@subcommand("gary doctor", "gary doctor --verbose", "gary doctor --json")
def doctor(context: typer.Context, as_json: AsJson = False, verbose: Verbose = False) -> None:
    """Check this host for problems and suggest fixes.

    Other nodes are asked to report their clocks and to connect to this node's address. If the agent is not running,
    only the checks that do not need it are run. With --host, that host is checked instead of this machine. The exit
    code is 1 if any check finds a problem. That includes a fault that another host reports.
    """
    from gary.core.commands.doctor.checks import examine
    from gary.core.commands.doctor.conditions import application_findings
    from gary.core.commands.doctor.findings import Severity, finding_from, worst

    agent = client(context)
    with progress_message("checking this host and contacting other nodes"):
        try:
            answer = agent.call(ops.DOCTOR)
        except AgentUnreachable as error:
            host_access = None
            findings = examine(_facts_without_agent(error, os.environ) if agent.is_local else _remote_facts(error))
        else:
            findings = [*examine(_facts_with_agent(agent.address)), *map(finding_from, answer["findings"])]
            findings += application_findings(answer.get("other_deployments", ()))
            host_access = answer["host_access"]
    verdict = worst(finding.verdict for finding in findings)
    if as_json:
        rows = [finding.to_json() for finding in findings]
        output: DoctorOutput = {"verdict": verdict.value, "findings": rows, "host_access": host_access}
        print_json(output)
    else:
        from gary.cli.doctor.doctor_output import findings_page

        show(*findings_page(findings, is_verbose=verbose))
    if verdict is Severity.PROBLEM:
        raise typer.Exit(FAILED)


def _facts_with_agent(address: str) -> "HostFacts":
    from gary.core.commands.doctor.facts import HostFacts, SocketFacts

    return HostFacts(socket=SocketFacts(True, f"the agent responds at {address}"))


def _remote_facts(error: AgentUnreachable) -> "HostFacts":
    """Return what is known of another host without its agent. This machine's disk and engine say nothing about it."""
    from gary.core.commands.doctor.facts import HostFacts, SocketFacts

    return HostFacts(socket=SocketFacts(False, error.message, error.hint))


def _facts_without_agent(error: AgentUnreachable, environment: Mapping[str, str]) -> "HostFacts":
    """Inspect the settings, disk and container engines that an agent would use if it were started without flags."""
    from gary.config import resolve
    from gary.core.commands.doctor.facts import HostFacts, SocketFacts
    from gary.core.host.engines import EngineFacts
    from gary.daemon.host.host_diagnostics import inspect_disk

    socket = SocketFacts(False, error.message, error.hint)
    try:
        config = resolve({}, environment)
    except ConfigError as invalid:
        return HostFacts(socket, settings=tuple(str(problem) for problem in invalid.problems))
    disk = inspect_disk(config.state_dir) if os.path.lexists(config.state_dir) else None
    names = config.runtime_names
    engines = [
        _ping_docker(config.docker_host) if name == "docker" else EngineFacts(name, True, True) for name in names
    ]
    return HostFacts(socket, settings=(), disk=disk, engines=tuple(engine for engine in engines if engine is not None))


def _ping_docker(address: str) -> "EngineFacts | None":
    """Check whether Docker responds at ``address``. Return None if the address is not a local Unix socket."""
    from gary.core.host.engines import EngineFacts
    from gary.docker_client.client import EngineApi, EngineError

    scheme, _, path = address.partition("://")
    if scheme != "unix":
        return None
    try:
        EngineApi(address).send("GET", "/_ping", None, ENGINE_TIMEOUT_S)
    except EngineError as error:
        return EngineFacts("docker", False, False, f"{path}: {error.cause.lower()}")
    return EngineFacts("docker", True, True)
