"""``gary deploy --service`` starts and replaces the same services as ``docker compose up SERVICE``."""

from __future__ import annotations

import pytest

from tests.engines.compose_projects import compose, service, write
from tests.engines.hosts import Cluster

pytestmark = [pytest.mark.engine, pytest.mark.soak]

STEPS = [
    (["web"], []),
    (["worker"], []),
    (["db"], []),
    (["web"], ["--no-deps"]),
    (["proxy"], []),
    (["tools"], []),
]
"""Before each step, the file changes every service."""


def test_each_step_changes_the_same_containers(hosts: Cluster, tmp_path) -> None:
    (host,) = hosts.start_agents(1)

    def containers() -> dict[str, dict[str, tuple[str, str]]]:
        found: dict[str, dict[str, tuple[str, str]]] = {"compose": {}, "gary": {}}
        line = '{{index .Config.Labels "side"}} {{index .Config.Labels "name"}} {{.Id}} {{.State.StartedAt}}'
        ids = host.docker("ps", "--quiet", "--filter", "label=side").split()
        for side, name, id, started in map(str.split, host.docker("inspect", "-f", line, *ids).splitlines()):
            found[side][name] = id, started
        return found

    before: dict[str, dict[str, tuple[str, str]]] = {"compose": {}, "gary": {}}
    for number, (names, flags) in enumerate(STEPS):
        for side in before:
            settings = {
                "db": {},
                "web": {"depends_on": {"db": {"condition": "service_started", "restart": True}}},
                "proxy": {"depends_on": ["web"]},
                "tools": {"profiles": ["tools"], "depends_on": ["db"]},
                **({"worker": {}} if number < 4 else {}),
            }
            labels = {"side": side, "step": str(number)}
            services = {name: service(labels={**labels, "name": name}, **own) for name, own in settings.items()}
            path = write(host, tmp_path / side, {"name": f"with-{side}", "services": services})
            if side == "compose":
                compose(host, path, "up", "--detach", *flags, *names)
            else:
                host.agent.gary("deploy", path, *flags, *(f"--service={name}" for name in names), timeout_s=120.0)
        after = containers()
        changed = [{name for name, _ in before[side].items() ^ after[side].items()} for side in before]
        assert changed[0] == changed[1] >= set(names), (names, flags)
        before = after
    assert sorted(before["gary"]) == ["db", "proxy", "tools", "web", "worker"]
