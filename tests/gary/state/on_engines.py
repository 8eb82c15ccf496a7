"""Runs a release on Docker to record what processes cannot use: networks, secrets, pinned images, files and volumes."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.engines.applications import SLEEP
from tests.engines.hosts import cluster
from tests.engines.networked import anywhere, service
from tests.engines.releases import released

STORED_SIZE_BYTES = 100_000
"""A file of this size is saved in the content store, not in the document."""
IMAGE_SIZE_BYTES_MIN = 500_000


@contextmanager
def state_dir_from_docker(version: str) -> Iterator[Path]:
    """Yield the state directory of a member whose agent was killed. Image layers are removed, being too large to
    commit.
    """
    with cluster(2) as hosts:
        first, second = hosts.start_agents(2, release=released(version))
        first.agent.gary("network", "create", "proxy")
        assert first.agent.run("secret", "set", "api-key", stdin="an example").exit_code == 0
        web = anywhere(*SLEEP, replicas=2) | {
            "networks": ["default", "proxy"],
            "secrets": ["api-key", "password"],
            "configs": ["motd"],
            "volumes": ["./site:/site:ro", "./large:/large:ro"],
            "depends_on": {"migrate": {"condition": "service_completed_successfully"}},
        }
        shop: dict[str, Any] = {
            "name": "shop",
            "services": {
                "web": web,
                "db": service(first, *SLEEP) | {"volumes": ["orders:/data"]},
                "migrate": anywhere("true") | {"restart": "no"},
            },
            "networks": {"proxy": {"name": "proxy"}},
            "secrets": {"api-key": {"external": True}, "password": {"file": "password"}},
            "configs": {"motd": {"content": "good morning\n"}},
            "volumes": {"orders": {}},
        }
        file = hosts.write(shop)
        file.with_name("password").write_text("another example")
        file.with_name("site").mkdir()
        (file.with_name("site") / "index.html").write_text("welcome")
        file.with_name("large").write_bytes(bytes(STORED_SIZE_BYTES))
        first.agent.gary("deploy", str(file))
        web["environment"] = {"VERSION": "2"}
        file.write_text(json.dumps(shop))
        second.agent.gary("deploy", str(file))
        first.agent.kill()
        for stored in (first.agent.directory / "content").rglob("*"):
            if stored.is_file() and stored.stat().st_size >= IMAGE_SIZE_BYTES_MIN:
                stored.unlink()
        yield first.agent.directory
