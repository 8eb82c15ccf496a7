"""The output of ``gary export-data``: where the data is, and what to do before ``docker compose up``."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from pathlib import PurePosixPath

from rich.console import RenderableType

from gary.cli.connection.client import Answer
from gary.cli.output.cells import as_strings, cell, rows_of
from gary.cli.output.tables import TextTable
from gary.model.identity import service_of
from gary.text.shell_commands import shell_command

_KINDS = {"anonymous": "anonymous volume"}


def data_table(result: Answer) -> RenderableType:
    table = TextTable("HOST", "OF", "TYPE", "DATA", "STATE", prose=("DATA",))
    for row in rows_of(result, "data"):
        kind, state = cell(row.get("kind")), "exported" if row.get("was_replicated") else "was not replicated"
        table.add(cell(row.get("host")), cell(row.get("slot")), _KINDS.get(kind, kind), cell(row.get("name")), state)
    return table


def next_steps(app: str, result: Answer) -> Iterator[str]:
    rows, hosts = rows_of(result, "data"), list(as_strings(result.get("hosts")))
    if earlier := [name for row in rows for name in as_strings(row.get("earlier"))]:
        yield from ("", "What was in these places earlier is kept. Remove it when you no longer need it:")
        yield from (f"  {name}" for name in earlier)
    if unknown := [row for row in rows if row.get("kind") == "anonymous" or row.get("hostname")]:
        yield from ("", "Programs such as MongoDB need their hostname, and Compose cannot find anonymous volumes.")
        yield "First add this to the Compose file, or save it as compose.override.yaml:"
        yield from _additions(unknown)
    yield ""
    if len(hosts) > 1:
        yield f"The data is on {len(hosts)} hosts, and Compose needs it on one. To bring it to {hosts[0]}:"
        yield "  gary deploy"
        slots = sorted({cell(row.get("slot")) for row in rows if row.get("host") != hosts[0]} - {""})
        yield from (f"  {shell_command('gary move {}/{} --to {}', app, slot, hosts[0])}" for slot in slots)
        yield from (f"  {shell_command('gary remove {}', app)}", f"  {shell_command('gary export-data {}', app)}")
        return
    directories = sorted(set(filter(None, map(_project_directory, rows))))
    if len(directories) == 1:
        yield f"On {', '.join(hosts)}, put the Compose file into {directories[0]}, and run there:"
    else:
        yield f"On {', '.join(hosts)}, run in a copy of the project's directory:"
    yield f"  {shell_command('docker compose --project-name {} up --detach', app)}"
    yield "That host needs Docker Compose, which 'gary setup' does not install."
    if len(directories) != 1 and any(row.get("kind") == "path" for row in rows):
        yield "Each relative path in the file must lead to its path above."
    if any(row.get("kind") == "volume" and not row.get("was_replicated") for row in rows):
        yield "Compose may warn that it has not created a volume. It still uses that volume."


def _additions(rows: Sequence[Answer]) -> Iterator[str]:
    """Yield YAML with each hostname, and each anonymous volume as an external one. Replicas get the first one's."""
    volumes: dict[str, dict[str, str]] = {}
    hostnames: dict[str, str] = {}
    for row in rows:
        mounts = volumes.setdefault(service := service_of(cell(row.get("slot"))), {})
        if row.get("kind") == "anonymous":
            mounts.setdefault(cell(row.get("target")), cell(row.get("name")))
        if row.get("hostname"):
            hostnames.setdefault(service, cell(row.get("hostname")))
    keys = {name: f"data-{name[:12]}" for mounts in volumes.values() for name in mounts.values()}
    yield "  services:"
    for service, mounts in volumes.items():
        yield f"    {service}:"
        yield from [f"      hostname: {json.dumps(hostnames[service])}"] if service in hostnames else ()
        yield from ["      volumes:"] if mounts else ()
        yield from (f"        - {json.dumps(f'{keys[name]}:{target}')}" for target, name in mounts.items())
    yield from ["  volumes:"] if keys else ()
    for name, key in keys.items():
        yield from (f"    {key}:", f"      name: {json.dumps(name)}", "      external: true")


def _project_directory(row: Answer) -> str:
    """Return the directory from which a relative bind mount leads to its data, or an empty string if it is unknown."""
    path, relative = PurePosixPath(cell(row.get("name"))), PurePosixPath(str(row.get("relative_path") or "..")).parts
    is_suffix = len(relative) < len(path.parts) and path.parts[len(path.parts) - len(relative) :] == relative
    return str(PurePosixPath(*path.parts[: len(path.parts) - len(relative)])) if is_suffix else ""
