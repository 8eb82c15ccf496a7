"""Generate the parts of the documentation that are derived from the code or from committed result files.

Run ``python -m tests.docs_reference`` to update them.
"""

from __future__ import annotations

import io
import os
import re
from collections.abc import Callable, Sequence
from dataclasses import fields
from pathlib import Path

from rich.console import Console
from typer.main import get_command

from gary.api.server import STATUS
from gary.cli.app import app
from gary.config import SETTING_NAMES, AgentConfig
from gary.protocol.operations import Trait
from simulations.faults.catalogue import KINDS
from simulations.lifeguard_report import Result, accuracy_markdown, cost_markdown, from_json
from simulations.report.text import summary
from simulations.run import Run
from simulations.scenarios.library import find
from simulations.scenarios.reader import key_of
from tests import docs_problems
from tests.docs_blocks import with_block
from tests.engines.differential import differences
from tests.routes import ROUTES

REPOSITORY = Path(__file__).parents[1]
DOCS = REPOSITORY / "docs"
REFERENCE = DOCS / "reference"
LIFEGUARD = DOCS / "internals" / "lifeguard.json"

_COMPUTED_DEFAULTS = {
    "state_dir": "`/var/lib/gary` for root, otherwise `$XDG_STATE_HOME/gary` or `~/.local/state/gary`",
    "name": "the host name",
    "runtimes": "`process`, and `docker` if it responds",
    "socket": "`agent.sock` in the state directory",
    "gpus": "`true` if Docker has a GPU toolkit",
    "socket_owner": "the agent's user",
    "socket_group": "the agent's group",
    "key_socket_group": "no key socket",
    "content_port": "the port of `bind` plus 2, or else any free port",
    "replication_dir": "`replication` in the state directory",
    "bind": "`0.0.0.0:7946`, or `[::]:7946` [with IPv6](../operating/installing.md#ipv6)",
    "advertise": "the `bind` address, or the address of the default route",
}


_WITHOUT_FLAG = {
    "shutdown_timeout_s": "Seconds that the handover of replicas may delay a shutdown of the host. 0 disables it.",
    "agent_wait_s": "Seconds to delay failover when another node's agent is down but its host is up.",
}
"""The descriptions of the settings that have no flag, and therefore no help text."""


def _format_default(value: object) -> str:
    """Return a default value as a table cell. Booleans are in lower case, as in TOML."""
    if value in ("", ()):
        return "none"
    return f"`{str(value).lower() if isinstance(value, bool) else value}`"


def settings() -> str:
    """Return the table of agent settings, with each one's file key, flag, variable, default and description."""
    command = get_command(app).commands["agent"]  # type: ignore[attr-defined]
    options = {parameter.name: parameter for parameter in command.params}
    defaults = {field.name: field.default for field in fields(AgentConfig)}
    rows = ["| `gary.toml` | flag | environment | default | meaning |", "| --- | --- | --- | --- | --- |"]
    for name in SETTING_NAMES:
        default = _COMPUTED_DEFAULTS.get(name) or _format_default(defaults[name])
        if name in _WITHOUT_FLAG:
            rows.append(f"| `{name}` | none | `GARY_{name.upper()}` | {default} | {_WITHOUT_FLAG[name]} |")
            continue
        option = options[name]
        meaning = re.sub(r" ?Default: .*$", "", option.help) or f"One of {', '.join(option.metavar.split('|'))}."
        rows.append(f"| `{name}` | `{option.opts[0]}` | `GARY_{name.upper()}` | {default} | {meaning} |")
    return "\n".join(rows) + "\n"


def routes() -> str:
    """Return the table of API routes and their arguments."""
    rows = ["| method | path | query | body | response |", "| --- | --- | --- | --- | --- |"]
    for route in ROUTES:
        query = ", ".join(f"`{field.name}`" for field in route.fields_in("query"))
        body = ", ".join(f"`{field.name}`" for field in route.fields_in("body"))
        response = "JSON lines" if Trait.STREAMS in route.traits else "JSON"
        rows.append(f"| {route.method} | `{route.path}` | {query} | {body} | {response} |")
    rows.append("| GET | `/metrics` | | | Prometheus text |")
    return "\n".join(rows) + "\n"


def statuses() -> str:
    """Return the table that maps HTTP statuses to error codes."""
    rows = ["| status | code |", "| --- | --- |"]
    by_status: dict[int, list[str]] = {}
    for code, status in STATUS.items():
        by_status.setdefault(status, []).append(f"`{code.value}`")
    rows += [f"| {status} | {', '.join(codes)} |" for status, codes in sorted(by_status.items())]
    return "\n".join(rows) + "\n"


def lifeguard(part: Callable[[Sequence[Result]], str]) -> Callable[[], str]:
    """Return a function that renders ``part`` of the committed results of the Lifeguard experiment."""
    return lambda: part(from_json(LIFEGUARD.read_text(encoding="utf-8")))


def faults() -> str:
    """Return the list of the simulator's fault kinds and their parameters."""
    rows = []
    for name, kind in KINDS.items():
        parameters = ", ".join(f"`{key_of(field.name)}`" for field in fields(kind.make))  # type: ignore[arg-type]
        rows.append(f"- `{name}`: {kind.make.about}" + (f" ({parameters})" if parameters else ""))
    return "\n".join(rows) + "\n"


def example_run() -> str:
    """Run the scenario ``zone-loss`` and return its summary as a code block, without the elapsed real time."""
    run = Run(find("zone-loss").read())
    for _ in run.steps():
        pass
    console = Console(width=80, file=io.StringIO(), record=True)
    console.print(summary(run.report()))
    lines = [line.rstrip() for line in console.export_text().splitlines()]
    return "```\n" + "\n".join(lines) + "\n```\n"


BLOCKS: dict[str, tuple[tuple[str, Callable[[], str]], ...]] = {
    "differences.md": (
        ("containers", lambda: differences.as_markdown(differences.CONTAINERS)),
        ("hosts", lambda: differences.as_markdown(differences.HOSTS)),
        ("networks", lambda: differences.as_markdown(differences.NETWORKS)),
        ("swarm", lambda: differences.as_markdown(differences.SWARM)),
    ),
    "reference/problems.md": (
        ("degrading", lambda: docs_problems.problems(degrades=True)),
        ("faults", docs_problems.faults),
        ("other", lambda: docs_problems.problems(degrades=False)),
    ),
    "reference/config.md": (("settings", settings),),
    "reference/api.md": (("routes", routes), ("statuses", statuses)),
    "reference/scenarios.md": (("run", example_run), ("faults", faults)),
    "../simulations/README.md": (
        ("accuracy", lifeguard(accuracy_markdown)),
        ("cost", lifeguard(cost_markdown)),
    ),
}


def written(name: str) -> str:
    """Return the page ``name`` with its generated blocks brought up to date."""
    text = (DOCS / name).read_text(encoding="utf-8")
    for marker, content in BLOCKS[name]:
        text = with_block(text, marker, content())
    return text


def main() -> None:
    for name in BLOCKS:
        (DOCS / name).write_text(written(name), encoding="utf-8")
        print(os.fspath(DOCS.relative_to(REPOSITORY) / name))


if __name__ == "__main__":
    main()
