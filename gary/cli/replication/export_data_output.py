"""The output of ``gary export-data``: where the data is, and what to do before ``docker compose up``."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from pathlib import PurePosixPath
from typing import TYPE_CHECKING

from rich.console import RenderableType

from gary.cli.output.tables import TextTable
from gary.model.identity import service_of
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.replication import ExportDataReply, ExportedRow

_KINDS = {"anonymous": "anonymous volume"}


def data_table(result: ExportDataReply) -> RenderableType:
    table = TextTable("HOST", "OF", "TYPE", "DATA", "STATE", prose=("DATA",))
    for row in result["data"]:
        kind, state = row["kind"], "exported" if row["was_replicated"] else "was not replicated"
        table.add(row["host"], row["slot"], _KINDS.get(kind, kind), row["name"], state)
    return table


def next_steps(app: str, result: ExportDataReply) -> Iterator[str]:
    rows, hosts = result["data"], result["hosts"]
    if earlier := [name for row in rows for name in row["earlier"]]:
        yield from ("", "What was in these places earlier is kept. Remove it when you no longer need it:")
        yield from (f"  {name}" for name in earlier)
    if unknown := [row for row in rows if row["kind"] == "anonymous" or row["hostname"]]:
        yield from ("", "Programs such as MongoDB need their hostname, and Compose cannot find anonymous volumes.")
        yield "First add this to the Compose file, or save it as compose.override.yaml:"
        yield from _additions(unknown)
    yield ""
    if len(hosts) > 1:
        yield f"The data is on {len(hosts)} hosts, and Compose needs it on one. To bring it to {hosts[0]}:"
        yield "  gary deploy"
        slots = sorted({row["slot"] for row in rows if row["host"] != hosts[0]} - {""})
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
    if len(directories) != 1 and any(row["kind"] == "path" for row in rows):
        yield "Each relative path in the file must lead to its path above."
    if any(row["kind"] == "volume" and not row["was_replicated"] for row in rows):
        yield "Compose may warn that it has not created a volume. It still uses that volume."


def _additions(rows: Sequence[ExportedRow]) -> Iterator[str]:
    """Yield YAML with each hostname, and each anonymous volume as an external one. Replicas get the first one's."""
    volumes: dict[str, dict[str, str]] = {}
    hostnames: dict[str, str] = {}
    for row in rows:
        mounts = volumes.setdefault(service := service_of(row["slot"]), {})
        if row["kind"] == "anonymous":
            mounts.setdefault(row["target"], row["name"])
        if row["hostname"]:
            hostnames.setdefault(service, row["hostname"])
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


def _project_directory(row: ExportedRow) -> str:
    """Return the directory from which a relative bind mount leads to its data, or an empty string if it is unknown."""
    path, relative = PurePosixPath(row["name"]), PurePosixPath(row["relative_path"] or "..").parts
    is_suffix = len(relative) < len(path.parts) and path.parts[len(path.parts) - len(relative) :] == relative
    return str(PurePosixPath(*path.parts[: len(path.parts) - len(relative)])) if is_suffix else ""
