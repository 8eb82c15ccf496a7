"""Waits until a cluster has no problems: between the hosts of an upgrade or a reboot, and at the end of a setup."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import TYPE_CHECKING, Final, TypeVar

from gary.cli.exit_codes import LongError
from gary.cli.setup.session import Host, on_each
from gary.model.errors import CommandError

if TYPE_CHECKING:
    from gary.protocol.replies.diagnostics import DoctorOutput, FindingRow
    from gary.protocol.replies.nodes import NodesReply
    from gary.protocol.replies.status import PsReply

POLL_INTERVAL_S: Final = 1.0
SETTLE_S: Final = 45.0
_FIX: Final = "Correct that and run the command again, or add --force to continue despite it."
T = TypeVar("T")

Problems = dict[str, str]
"""The description of each problem, by a key that stays the same while the problem lasts."""


def problems_of(hosts: Sequence[Host]) -> Problems:
    """Return what any of ``hosts`` reports about the nodes, its applications, and itself."""
    return {key: text for found in on_each(hosts, lambda host: list(_problems(host))) for key, text in found}


def node_problems(host: Host) -> Problems:
    """Return the nodes that are not alive, as ``host`` sees them. Raises ``CommandError``."""
    nodes: NodesReply = host.shell.gary("nodes")
    down = (node for node in nodes["nodes"] if node["status"] not in ("alive", "left", "expelled"))
    return {f"node {node['node']}": f"{node['name']} is {node['status']}" for node in down}


def lasting_problems(
    hosts: Sequence[Host], accepted: Collection[str], timeout_s: float, more: Callable[[], Problems] = dict
) -> list[str]:
    """Wait until only ``accepted`` problems are left. Return the others that remain after ``timeout_s``."""

    def read() -> list[str]:
        return [text for key, text in (problems_of(hosts) | more()).items() if key not in accepted]

    return _poll(read, bool, timeout_s)


def halt(summary: str, problems: Sequence[str], fix: str = _FIX) -> LongError:
    """Return the error of a command that stops because of ``problems``."""
    return LongError(summary, *(f"  {problem}" for problem in problems), f"  {fix}")


def lasting_findings(host: Host) -> list[FindingRow]:
    """Return the warnings and problems of ``gary doctor``. A problem has some time to end, as after a start."""
    return _poll(
        lambda: [finding for finding in run_doctor(host)["findings"] if finding["verdict"] != "ok"],
        lambda findings: any(finding["verdict"] == "problem" for finding in findings),
        SETTLE_S,
    )


def run_doctor(host: Host) -> DoctorOutput:
    output: DoctorOutput = host.shell.gary("doctor")
    return output


def _poll(read: Callable[[], T], is_bad: Callable[[T], bool], timeout_s: float) -> T:
    deadline = time.monotonic() + timeout_s
    while is_bad(found := read()) and time.monotonic() < deadline:
        time.sleep(POLL_INTERVAL_S)
    return found


def _problems(host: Host) -> Iterator[tuple[str, str]]:
    try:
        down = node_problems(host)
        ps: PsReply = host.shell.gary("ps")
        doctor = run_doctor(host)
    except CommandError as error:
        yield f"agent {host.name}", error.message
        return
    yield from down.items()
    for row in ps["deployments"]:
        if row["state"] != "whole":
            yield f"deployment {row['id']}", f"{row['name']} is {row['state']}"
    for finding in doctor["findings"]:
        if finding["verdict"] == "problem":
            yield f"doctor {host.name} {finding['check']}", f"{host.name}: {finding['what']}"
