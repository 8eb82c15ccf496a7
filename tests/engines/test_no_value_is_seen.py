"""No value of a secret, config or file is seen anywhere but in its containers and on the hosts of members."""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import time
from collections.abc import Iterator, Mapping
from itertools import product
from pathlib import Path
from typing import Any

import pytest
from typer.main import get_command

from gary.api.routes import ROUTES
from gary.cli.app import app
from gary.spec import File, FileKind, Payload, Service, Spec, to_json
from gary.spec.external import PREFIX
from tests.engines.applications import SLEEP, application
from tests.engines.canaries import canary, found
from tests.engines.engines import IMAGE, request
from tests.engines.hosts import TAKE_OVER_TIMEOUT_S, Cluster, Host, in_parallel
from tests.engines.planted import EXTERNAL, PLACES, SECRETS, piped, plant, read_inside

LOOKING = {
    "deploy {file} --dry-run": 0,
    "status shop": 0,
    "ps": 0,
    "promises shop": 0,
    "endpoints shop": 0,
    "logs shop": 0,
    "events": 0,
    "volumes": 0,
    "secret ls": 0,
    f"secret rm {EXTERNAL}": 5,
}
"""With their exit codes. These are given with ``--json``, too."""
OTHERS = {
    f"status {PREFIX}{EXTERNAL}": 0,
    "complete -- secret rm s": 0,
    "nodes": 0,
    "version": 0,
    "upgrade": 0,
    "invite": 0,
    "key shop": 0,
    "network ls": 0,
    "network create outer": 0,
    "network rm absent": 4,
    "expel absent --yes": 4,
    "join --token none": 2,
    "release shop/web/9": 4,
}
IN_TURN = ("deploy {file} --json", "grant shop {key}", "restart shop", "scale shop web=1")
AT_LAST = ("remove shop", "rotate --yes")
APART = ("agent", "doctor", "leave", "secret set")
"""The test gives these by itself."""
WITHOUT_CLUSTER = ("completion", "demo", "simulate")
"""These ask no agent of a user's cluster. ``tests/simulations/test_projects.py`` searches traces and pages."""


def names_in(group: Any) -> Iterator[str]:
    for name, command in group.commands.items():
        yield from (f"{name} {inner}" for inner in names_in(command)) if hasattr(command, "commands") else (name,)


def test_every_command_is_searched_for_values() -> None:
    given = (*LOOKING, *OTHERS, *IN_TURN, *AT_LAST, *APART, *WITHOUT_CLUSTER)
    assert [name for name in names_in(get_command(app)) if not any(f"{x} ".startswith(f"{name} ") for x in given)] == []


def of_routes(host: Host, word: str) -> Iterator[tuple[str, bytes]]:
    """Every route is asked. The commands have changed things through them, so here they only plan, or refuse."""
    secret = File(FileKind.SECRET, "small", "/small", payload=Payload.of(word.encode()))
    spec = to_json(Spec("shop", (Service("web", image=IMAGE, command=SLEEP, files=(secret,)),)))
    plan = json.dumps({"spec": spec, "dry_run": True, "replace": True})
    bodies = {"plan": plan, "damaged": plan.replace('"data": "', '"data": "!!!!'), "cut": plan[:-1]}
    for route in ROUTES:
        names = ("shop", PREFIX + EXTERNAL) if route.method == "GET" else ("absent",)
        for name, (how, body) in product(names, bodies.items() if route.method == "POST" else [("", "")]):
            path = "/".join(name if part.startswith("{") else part for part in route.path.split("/"))
            status, answer = request(host.agent.socket, route.method, path, body.encode())
            if route.op in ("status", "deploy", "resolve"):
                assert (status == 200) == (how in ("", "plan")), (route.op, how, answer)
            yield f"{route.method} {path} {how}", answer


def of_host(host: Host, since_s: float) -> Iterator[tuple[str, bytes]]:
    engine = host.engine
    inspected = [engine.ask("GET", f"/containers/{one.id}/json") for one in engine.containers(running=False)]
    yield "inspection", json.dumps(inspected).encode()
    yield "engine's events", request(engine.socket, "GET", f"/events?since={since_s:.0f}&until={int(time.time())}")[1]
    yield "events", host.agent.read("/v1/events")
    yield "metrics", host.agent.read("/metrics")
    for process in (one for one in engine.proc.iterdir() if one.name.isdigit()):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # It has ended.
            yield f"process {process.name}", (process / "cmdline").read_bytes() + (process / "environ").read_bytes()
    yield "engine's disk", b"\n".join(written_since(engine.log.parent, since_s))


def written_since(directory: Path, since_s: float) -> Iterator[bytes]:
    for parent, _, names in os.walk(directory):
        for path in (Path(parent, name) for name in names):
            with contextlib.suppress(FileNotFoundError):  # It has gone with its container.
                if not path.is_symlink() and path.is_file() and path.stat().st_ctime >= since_s:
                    yield path.read_bytes()


def with_digests(words: Mapping[str, str]) -> dict[str, str]:
    """A short secret can be guessed from its hash."""
    secret = {where: word for where, word in words.items() if where.endswith(SECRETS)}
    return {**words, **{f"hash of {where}": hashlib.sha256(w.encode()).hexdigest()[:12] for where, w in secret.items()}}


@pytest.mark.engine
def test_no_value_is_seen_in_any_command_route_log_event_metric_process_or_engine(hosts: Cluster) -> None:
    since_s = time.time()
    old, new = ({where: canary(where) for where in PLACES} for _ in range(2))
    shown = {"environment": canary("environment")}
    file = application(2, environment={"SHOWN": shown["environment"]}, per_node_max=1)
    said: dict[str, bytes] = {}
    with hosts.own_directories() as project:
        desk, other = hosts.start_agents(2)

        def give(line: str, *exit_codes: int, **names: str | Path) -> str:
            done = desk.agent.run(*line.format(file=project / "compose.yaml", **names).split())
            assert done.exit_code in (exit_codes or (0,)), (line, done)
            said[line] = (done.output + done.talk).encode()
            return done.output

        said["secret set"] = piped(desk, old["external"], "secret", "set", EXTERNAL)
        plant(file, desk.machine.outside(project), old)
        give("deploy {file}")
        assert found(old, read_inside(other)) == sorted(PLACES)

        plant(file, desk.machine.outside(project), new)
        lines = LOOKING | {f"{line} --json": code for line, code in LOOKING.items()} | OTHERS
        for part in range(0, len(lines), 3):
            in_parallel(lambda line: give(line, lines[line]), list(lines)[part : part + 3])
        give("doctor", 0, 1)
        said.update(of_routes(other, new["small"]))
        said["secret set --json"] = piped(desk, new["external"], "secret", "set", EXTERNAL, "--json")
        for line in IN_TURN:
            give(line, key=f"{'0' * 64}:{'0' * 32}")
        hosts.eventually(
            lambda: sum(len(host.engine.containers(running=False)) for host in (desk, other)) == 1,
            TAKE_OVER_TIMEOUT_S,
            "one replica is left",
        )
        (runner,) = (host for host in (desk, other) if host.running())
        assert found(new, read_inside(runner)) == sorted(PLACES)
        said.update({f"{where} of {host}": data for host in (desk, other) for where, data in of_host(host, since_s)})
        for line in (*AT_LAST, "leave"):
            give(line)
        said.update({f"log of {host}": host.agent.log.read_bytes() for host in (desk, other)})

    control = " ".join(where for where, data in said.items() if found(shown, data))
    assert all(where in control for where in ("inspection", "engine's disk", "process")), "the search finds a variable"
    words = with_digests(new | {f"old {where}": word for where, word in old.items()})
    assert {where: seen for where, data in said.items() if (seen := found(words, data))} == {}
