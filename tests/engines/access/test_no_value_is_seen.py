"""Tests that the value of a secret, config or file appears only in its containers and on the members' hosts."""

from __future__ import annotations

import hashlib
import json
import time
from collections.abc import Iterator, Mapping
from itertools import product
from pathlib import Path
from typing import Any

import pytest
from typer.main import get_command

from gary.cli.app import app
from gary.spec import File, FileKind, Payload, Service, Spec, to_json
from gary.spec.external import PREFIX
from tests.engines.applications import SLEEP, application
from tests.engines.canaries import canary, found
from tests.engines.engines import IMAGE, request
from tests.engines.hosts import TAKE_OVER_TIMEOUT_S, Cluster, Host, in_parallel
from tests.engines.planted import EXTERNAL, PLACES, SECRETS, host_data, piped, plant, read_inside
from tests.routes import ROUTES

READ_ONLY = {
    "deploy {file} --dry-run": 0,
    "status shop": 0,
    "ps": 0,
    "promises shop": 0,
    "endpoints shop": 0,
    "logs shop": 0,
    "events": 0,
    "history shop": 0,
    "history shop --config 1": 0,
    "rollback shop 1 --dry-run": 0,
    "stats shop --no-stream": 0,
    "what-if": 0,
    "volumes": 0,
    "secret ls": 0,
    "rebalance shop --dry-run": 0,
    f"secret rm {EXTERNAL}": 5,
}
"""Commands that change nothing, with their exit codes. Each also runs with ``--json``."""
OTHERS = {
    f"status {PREFIX}{EXTERNAL}": 0,
    "complete -- secret rm s": 0,
    "nodes": 0,
    "version": 0,
    "upgrade": 0,
    "invite": 0,
    "key shop": 0,
    "https --address none": 2,
    "network ls": 0,
    "network create outer": 0,
    "network rm absent": 4,
    "expel absent --yes": 4,
    "drain absent": 4,
    "undrain": 0,
    "stop shop/absent": 4,
    "start shop/absent": 4,
    "join --token none": 2,
    "release shop/web/9": 4,
    "accept shop/web/9": 4,
    "move shop/web/9": 4,
    "export-data shop": 5,
    "promote shop/web": 4,
    "snapshots shop/web": 4,
    "restore shop/web --snapshot 00000000": 4,
    "exec shop/web -- true": 0,
    "cp shop/web:/absent /tmp": 4,
    "port-forward shop/absent :80": 4,
    "notify add ftp://absent": 2,
    "notify list": 0,
    "notify remove absent": 4,
    "notify test": 4,
    "ca export /absent/ca.key": 2,
    "ca import /absent/ca.key": 2,
    "backup shop": 5,
    "backups shop": 5,
    "drill shop": 5,
    "restore shop --dry-run": 5,
}
SEQUENTIAL = (
    "run shop/web --no-interactive -- true",
    "deploy {file} --json",
    "grant shop {key}",
    "restart shop",
    "scale shop web=1",
)
FINAL = ("remove shop", "rotate --yes")
SEPARATE = ("agent", "doctor", "leave", "secret set")
"""The test runs each of these in a separate step."""
IN_BROWSER = ("dashboard",)
"""It shows the answers of the routes, which are all searched. ``test_dashboard.py`` searches its pages."""
OVER_SSH = ("setup", "uninstall")
"""These show the output of other commands, which are searched."""
WITHOUT_CLUSTER = ("completion", "context create", "context ls", "context use", "context rm", "demo", "simulate")
"""These contact no agent of a user's cluster. ``test_projects.py`` searches their traces and pages.
"""


def names_in(group: Any) -> Iterator[str]:
    for name, command in group.commands.items():
        yield from (f"{name} {inner}" for inner in names_in(command)) if hasattr(command, "commands") else (name,)


def test_every_command_is_searched_for_values() -> None:
    covered = (*READ_ONLY, *OTHERS, *SEQUENTIAL, *FINAL, *SEPARATE, *IN_BROWSER, *OVER_SSH, *WITHOUT_CLUSTER)
    assert [
        name for name in names_in(get_command(app)) if not any(f"{x} ".startswith(f"{name} ") for x in covered)
    ] == []


def route_responses(host: Host, word: str) -> Iterator[tuple[str, bytes]]:
    """Call every API route. The CLI commands cover real changes, so these requests are dry runs or are rejected."""
    secret = File(FileKind.SECRET, "small", "/small", payload=Payload.of(word.encode()))
    spec = to_json(Spec("shop", (Service("web", image=IMAGE, command=SLEEP, files=(secret,)),)))
    plan = json.dumps({"spec": spec, "dry_run": True, "replace": True})
    bodies = {"plan": plan, "damaged": plan.replace('"data": "', '"data": "!!!!'), "cut": plan[:-1]}
    for route in ROUTES:
        names = ("shop", PREFIX + EXTERNAL) if route.method == "GET" else ("absent",)
        for name, (how, body) in product(names, bodies.items() if route.method == "POST" else [("", "")]):
            path = "/".join(name if part.startswith("{") else part for part in route.path.split("/"))
            status, answer = request(host.agent.socket, route.method, path, body.encode())
            if route.name in ("status", "deploy", "resolve"):
                assert (status == 200) == (how in ("", "plan")), (route.name, how, answer)
            yield f"{route.method} {path} {how}", answer


def with_digests(words: Mapping[str, str]) -> dict[str, str]:
    """Add the secrets' hashes to the canaries, because a short secret can be guessed from its hash."""
    secret = {where: word for where, word in words.items() if where.endswith(SECRETS)}
    return {**words, **{f"hash of {where}": hashlib.sha256(w.encode()).hexdigest()[:12] for where, w in secret.items()}}


@pytest.mark.soak
@pytest.mark.engine
def test_no_secret_leaks_into_a_command_route_log_event_metric_process_or_engine(hosts: Cluster) -> None:
    since_s = time.time()
    old, new = ({where: canary(where) for where in PLACES} for _ in range(2))
    shown = {"environment": canary("environment")}
    file = application(2, environment={"SHOWN": shown["environment"]}, per_node_max=1)
    outputs: dict[str, bytes] = {}
    with hosts.own_directories() as project:
        deployer, other = hosts.start_agents(2)

        def run_cli(line: str, *exit_codes: int, **names: str | Path) -> str:
            done = deployer.agent.run(*line.format(file=project / "compose.yaml", **names).split())
            assert done.exit_code in (exit_codes or (0,)), (line, done)
            outputs[line] = (done.output + done.talk).encode()
            return done.output

        outputs["secret set"] = piped(deployer, old["external"], "secret", "set", EXTERNAL)
        plant(file, deployer.machine.outside(project), old)
        run_cli("deploy {file}")
        assert found(old, read_inside(other)) == sorted(PLACES)

        plant(file, deployer.machine.outside(project), new)
        lines = READ_ONLY | {f"{line} --json": code for line, code in READ_ONLY.items()} | OTHERS
        for part in range(0, len(lines), 3):
            in_parallel(lambda line: run_cli(line, lines[line]), list(lines)[part : part + 3])
        run_cli("doctor", 0, 1)
        outputs.update(route_responses(other, new["small"]))
        outputs["secret set --json"] = piped(deployer, new["external"], "secret", "set", EXTERNAL, "--json")
        for line in SEQUENTIAL:
            run_cli(line, key=f"{'0' * 64}:{'0' * 32}")
        hosts.eventually(
            lambda: sum(len(host.engine.containers(running=False)) for host in (deployer, other)) == 1,
            TAKE_OVER_TIMEOUT_S,
            "one replica is left",
        )
        (runner,) = (host for host in (deployer, other) if host.running())
        assert found(new, read_inside(runner)) == sorted(PLACES)
        outputs.update(
            {f"{where} of {host}": data for host in (deployer, other) for where, data in host_data(host, since_s)}
        )
        for line in (*FINAL, "leave"):
            run_cli(line)
        outputs.update({f"log of {host}": host.agent.log.read_bytes() for host in (deployer, other)})

    control = " ".join(where for where, data in outputs.items() if found(shown, data))
    assert all(where in control for where in ("inspection", "engine's disk", "process")), "the search finds a variable"
    words = with_digests(new | {f"old {where}": word for where, word in old.items()})
    assert {where: seen for where, data in outputs.items() if (seen := found(words, data))} == {}
