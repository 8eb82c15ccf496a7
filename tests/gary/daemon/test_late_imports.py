"""Tests that the agent loads a feature only when it is used.

A test that looks at imports uses its own process, because imports cannot be undone.
"""

from __future__ import annotations

import json
import subprocess
import sys
import textwrap
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import pytest

REPOSITORY = Path(__file__).parents[3]
UNUSED_COMMANDS = (
    *("access.relays", "access.signed_commands", "backups", "deploy.history", "doctor", "drills"),
    *("containers.container_streams", "containers.logs", "containers.one_offs"),
    *("nodes.drain", "nodes.join", "nodes.leave", "replication.promote", "replication.snapshots"),
    *("status.events", "status.placement_facts", "status.stats", "volumes.moves", "volumes.volumes"),
    *("deploy.planner", "survey", "volumes.mounts.initial_contents", "volumes.mounts.path_search"),
)
UNUSED_FEATURES = (
    *("io.backup_requests", "backups.job", "backups.planning", "backups.work", "io.snapshot_requests"),
    *("replication.group", "volumes.moves.planning", "volumes.moves.source", "volumes.moves.target"),
    *("journal.facts", "journal.outages", "journal.spans", "journal.trimming"),
)
UNUSED = {
    *(f"gary.core.commands.{name}" for name in UNUSED_COMMANDS),
    *(f"gary.core.{name}" for name in UNUSED_FEATURES),
}


def _result_with_agent(code: str) -> Any:
    """Run ``code`` in a new process beside the daemon ``agent``, and return the value that it gives to ``result``."""
    program = f"""
import asyncio, json, sys
from tests.gary.daemon.test_daemon import answer, daemon, program, slot_after

async def main():
    async with daemon(name="node-1") as agent:
{textwrap.indent(textwrap.dedent(code), " " * 8)}
    print(json.dumps(result))

asyncio.run(main())
"""
    ended = subprocess.run(
        [sys.executable, "-c", program], cwd=REPOSITORY, capture_output=True, text=True, timeout=120, check=False
    )
    assert ended.returncode == 0, ended.stderr
    return json.loads(ended.stdout)


@pytest.mark.long
def test_a_plain_deploy_and_its_status_load_no_other_feature() -> None:
    loaded = _result_with_agent("""
        await slot_after(agent, program("import signal; signal.pause()"), lambda slot: slot["state"] == "healthy")
        await answer(agent, "ps", {})
        agent.metrics()
        result = list(sys.modules)
    """)
    assert "gary.core.commands.status.status" in loaded
    assert all(map(find_spec, UNUSED))
    assert UNUSED & set(loaded) == set()
