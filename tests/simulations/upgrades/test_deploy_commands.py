"""The CLI changes an application through the agents of the last release, whose replies it reads without defaults."""

from __future__ import annotations

from pathlib import Path

import pytest

from simulations.releases.archive import releases
from tests.gary.cli.support import gary
from tests.simulations.replicated import Replicated
from tests.simulations.replication.test_replication_commands import Console, it

__all__ = ["it"]
pytestmark = pytest.mark.long

FILE = """
name: shop
services:
  web: {image: img, secrets: [token], networks: [default, proxy]}
  db: {image: img, volumes: ["data:/data"]}
volumes: {data: {}}
networks: {proxy: {name: proxy}}
secrets: {token: {external: true}}
"""


def test_the_last_release_deploys_changes_and_removes_for_this_cli(it: Console, tmp_path: Path) -> None:
    it.cluster = Replicated(2, release=releases()[-1]).cluster
    it.at = it.cluster.hosts[0]
    it.cluster.run(15.0)

    def run(line: str) -> str:
        output = it.run(line)
        it.cluster.run(10.0)
        return output

    (file := tmp_path / "compose.yaml").write_text(FILE)
    assert "created secret token" in gary(it.agent, "secret", "set", "token", text="one").output
    assert "would be created" in run(f"deploy {file} --dry-run")
    assert "the shared network 'proxy' was created" in run(f"deploy {file} --detach")
    assert "shop" in it.run("secret ls")
    assert "web" in it.run("network ls")
    assert "web: replicas 1 -> 2" in run("scale shop web=2 --detach")

    file.write_text(FILE.replace("image: img, secrets", "image: img, command: serve, secrets"))
    assert "shop: changed" in run(f"deploy {file} --detach --verbose")
    assert "rolling back to generation 2" in run("rollback shop --detach")
    assert "shop: changed" in run("restart shop/web --recreate --detach")
    assert "shop: changed" in run("stop shop/web --detach")
    assert "shop: changed" in run("start shop --detach")
    assert "7 current" in it.run("history shop")
    assert "nothing to move" in it.run("rebalance shop --dry-run")
    assert "data kept on" in it.run("remove shop --detach")
