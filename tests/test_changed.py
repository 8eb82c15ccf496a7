"""Tests which tests ``make changed`` runs."""

from __future__ import annotations

import subprocess
from pathlib import Path

from tests.changed import changed_files, covering


def test_edits_new_files_and_unpushed_commits_select_the_tests_of_their_own_packages(tmp_path: Path) -> None:
    def shell(script: str, directory: Path) -> None:
        git = 'git() { command git -c user.name=test -c user.email=test@example.com "$@"; }'
        subprocess.run(["sh", "-ec", f"{git}; {script}"], cwd=directory, check=True, capture_output=True)

    names = ("gary/api/test_a", "gary/cli/test_b", "gary/core/test_c", "gary/core/trust/test_d", "gossip/test_e")
    for file in (tmp_path / "origin" / "tests" / f"{name}.py" for name in (*names, "test_docs", "test_gone")):
        file.parent.mkdir(parents=True, exist_ok=True)
        file.touch()
    shell("cd origin; git init; git add .; git commit -m first; git clone . ../clone", tmp_path)
    clone = tmp_path / "clone"
    assert covering(changed_files(clone), clone) == []

    shell("mkdir -p gary/api gary/core/moves; touch gary/api/a.py; git add .; git commit -m second", clone)
    shell("touch gary/core/moves/b.py README.md; echo >> tests/gossip/test_e.py; rm tests/test_gone.py", clone)
    expected = ("gary/api/test_a", "gary/core/test_c", "gossip/test_e", "test_docs")
    assert covering(changed_files(clone), clone) == [Path(f"tests/{name}.py") for name in expected]
