"""The process that becomes an agent: what it leaves out, and that nothing is missed.

Each test has a process of its own, because what a process has imported stays in it.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from gary.config import AgentConfig, encode

REPOSITORY = Path(__file__).parents[3]


def _in_an_agent_s_process(code: str, **variables: str) -> str:
    """What ``code`` prints in a process that has been loaded."""
    loading = "import sys; from gary.daemon import launch; launch.load(); "
    ended = subprocess.run(
        [sys.executable, "-W", "error", "-c", loading + code],
        env=os.environ | variables,
        cwd=REPOSITORY,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert ended.returncode == 0, ended.stderr
    return ended.stdout.strip()


def test_metrics_can_be_scraped_from_a_loaded_agent() -> None:
    code = (
        "from gary.api.metrics import Metrics; metrics = Metrics(); "
        "metrics.add_counters('api', lambda: {'requests': 3}); "
        "print([line for line in metrics.render().decode().splitlines() if line.startswith('gary_')])"
    )
    assert _in_an_agent_s_process(code) == "['gary_api_requests_total 3.0']"


@pytest.mark.parametrize("given", [{}, {"FROZENLIST_NO_EXTENSIONS": ""}])
def test_what_an_agent_starts_inherits_the_environment_as_it_was(given: dict[str, str]) -> None:
    code = "import os; print(os.environ.get('FROZENLIST_NO_EXTENSIONS', 'unset'))"
    assert _in_an_agent_s_process(code, **given) == (given.get("FROZENLIST_NO_EXTENSIONS", "unset"))


def test_a_configuration_that_is_none_ends_it_with_a_hint() -> None:
    ended = subprocess.run(
        [sys.executable, "-m", "gary.daemon.launch", "nonsense"],
        cwd=REPOSITORY,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert ended.returncode == 2
    assert "start the agent with 'gary agent'" in ended.stderr


@pytest.mark.parametrize("setting", [{"runtimes": ("nomad",)}, {"transport": "pigeons"}])
def test_an_agent_that_lacks_what_it_was_told_to_use_says_so(tmp_path: Path, setting: dict[str, Any]) -> None:
    config = AgentConfig(tmp_path, **setting)
    ended = subprocess.run(
        [sys.executable, "-m", "gary.daemon.launch", encode(config)],
        cwd=REPOSITORY,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert ended.returncode == 1
    assert re.fullmatch("error: .*installed.*\n", ended.stderr)
