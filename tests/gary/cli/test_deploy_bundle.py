"""What ``gary deploy`` takes along, and what it says of that."""

from __future__ import annotations

import io
import os
import tarfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from gary.cli.mounts.payload_spool import INLINE_TOTAL_BYTES_MAX
from gary.cli.mounts.tar_archives import CannotUpload, packed, survey
from gary.spec import Mount, Partition, Payload, Service, from_json, needed_format
from gary.spec.host_data import UNKNOWN
from tests.gary.agent_double import FIRST_QUESTIONS, AgentDouble, PreparedCommands
from tests.gary.cli.support import DEPLOYED, WHOLE, gary
from tests.gary.compose.judge import write


@dataclass
class Project:
    directory: Path
    agent: AgentDouble

    def deploy(self, service: str, top: str = "", code: int = 0, **answer: object) -> str:
        """What a dry run prints, on one line."""
        self.agent.commands.answers["deploy"] = {**DEPLOYED, **answer}
        write(self.directory, {"compose.yaml": f"name: shop\nservices: {{web: {{image: x, {service}}}}}\n{top}"})
        result = gary(self.agent, "deploy", self.directory / "compose.yaml", "--dry-run")
        assert result.exit_code == code, result.output
        return " ".join(result.output.split())

    def sent(self, operation: str) -> Any:
        return dict(self.agent.commands.asked)[operation]

    @property
    def web(self) -> Service:
        return from_json(self.sent("deploy")["spec"]).services[0]


@pytest.fixture
def project(tmp_path: Path, agent: AgentDouble, commands: PreparedCommands, monkeypatch: pytest.MonkeyPatch) -> Project:
    monkeypatch.setenv("PATH", "")  # No engine is asked for images.
    commands.answers = {"version": {**FIRST_QUESTIONS["version"], "settled": 2}, "resolve": [{"services": {}}]}
    write(tmp_path, {"conf/a": "1", "conf/sub/b": "22", "data/rows": "333"})
    return Project(tmp_path, agent)


def entries(mount: Mount) -> dict[str, tarfile.TarInfo]:
    assert mount.payload is not None
    with tarfile.open(fileobj=io.BytesIO(mount.payload.data or b"")) as archive:
        return {one.name: one for one in archive}


def test_values_of_every_source_go_along_unseen(project: Project) -> None:
    write(project.directory, {".env": "WORD=hunter2", "word": "hunter1\n"})
    (project.directory / "word").chmod(0o700)
    top = "secrets: {a: {file: word}, b: {environment: WORD}, unused: {file: x}}\nconfigs: {c: {content: hunter3}}"
    said = project.deploy("secrets: [a, b], configs: [c]", top)
    assert {one.name: (one.payload, one.mode) for one in project.web.files} == {
        "a": (Payload.of(b"hunter1\n"), 0o555),
        "b": (Payload.of(b"hunter2"), 0o444),
        "c": (Payload.of(b"hunter3"), 0o444),
    }
    assert "the secret a would be uploaded and mounted at /run/secrets/a" in said
    assert "hunter" not in said


def test_all_values_that_cannot_be_had_are_told_at_once(project: Project) -> None:
    os.mkfifo(project.directory / "fifo")
    top = "secrets: {a: {file: x}, b: {environment: hunter2}, c: {file: conf}, d: {file: fifo}}"
    said = project.deploy("secrets: [a, b, c, d]", top, code=2)
    assert all(words in said for words in ("No such file", "is not set", "is a directory", "is not a regular file"))
    assert "hunter" not in said


def test_a_tree_goes_with_modes_and_links_whatever_its_times(project: Project) -> None:
    conf = project.directory / "conf"
    (conf / "a").chmod(0o750)
    (conf / "sub/in").symlink_to("../a")
    (conf / "out").symlink_to("../data")
    os.mkfifo(conf / "fifo")
    said, first = project.deploy("volumes: ['./conf:/conf:ro']"), project.web
    found = entries(first.mounts[0])
    assert list(found) == [".", "a", "out", "sub", "sub/b", "sub/in"]
    assert (found["a"].mode, found["a"].uid, found["out"].linkname) == (0o750, os.getuid(), "../data")
    assert all(
        words in said for words in ("./conf (2 files, 3 B) would be uploaded", "devices: 'fifo'", "not uploaded: 'out'")
    )
    os.utime(conf / "a", (1, 1))
    project.deploy("volumes: ['./conf:/conf:ro']")
    assert project.web == first


def test_a_read_only_tree_has_mount_points_and_no_data(project: Project) -> None:
    volumes = "volumes: ['.:/app:ro', './data:/app/data', '/app/x/cache', './conf/a:/app/a:ro']"
    project.deploy(volumes + ", configs: [{source: c, target: /app/c}]", "configs: {c: {content: x}}")
    found = entries(project.web.mounts[0])
    assert [found[name].isdir() for name in ("data", "x", "x/cache", "a", "c")] == [True, True, True, False, False]
    assert "data/rows" not in found
    assert "rows" in entries(project.web.mounts[1])


def test_nothing_is_packed_of_what_is_missing_special_or_read_in_data(project: Project) -> None:
    os.mkfifo(project.directory / "fifo")
    said = project.deploy("volumes: ['./data:/a', './data/rows:/b:ro', './new:/c', './gone:/d:ro', './fifo:/e']")
    assert [one.beside for one in project.web.mounts if not one.payload] == ["data/rows", "new", "", ""]
    assert all(
        words in said
        for words in ("inside the writable mount ./data", "./gone does not exist on this machine", "./fifo is a socket")
    )


def test_what_does_not_fit_into_the_spec_is_offered_as_blobs(project: Project) -> None:
    write(project.directory, {str(number): str(number) * 50_000 for number in range(5)})
    project.deploy(f"volumes: {[f'./{number}:/{number}:ro' for number in range(5)]}")
    payloads = [one.payload for one in project.web.mounts if one.payload]
    assert 0 < sum(len(one.data or b"") for one in payloads) <= INLINE_TOTAL_BYTES_MAX
    assert [one["digest"] for one in project.sent("resolve")["blobs"]] == [it.digest for it in payloads if not it.data]


def test_a_deploy_waits_for_the_copies_of_large_files(project: Project, commands: PreparedCommands) -> None:
    write(project.directory, {"conf/a": "x" * 100_000})
    project.deploy("volumes: ['./conf:/conf:ro']")
    commands.answers["status"] = WHOLE | {"large_files": [{"name": "the path conf", "held_by": ["a"], "wanted": 2}]}
    result = gary(project.agent, "deploy", project.directory / "compose.yaml", "-d", "--timeout", "0")
    assert (result.exit_code, "the path conf: 1 of 2 copies" in result.stderr) == (1, True)


def test_a_seed_that_the_cluster_does_not_need_is_not_packed(project: Project) -> None:
    project.deploy("volumes: ['./data:/data', './conf:/conf']", seeds_needless=["data"])
    assert [one.beside for one in project.web.mounts if one.payload] == ["conf"]


def test_the_limit_stops_only_what_has_to_go_along(project: Project, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("GARY_FILES_MAX", "4k")
    write(project.directory, {"data/rows": "x" * 5000})
    said = project.deploy("volumes: ['./data:/data:ro']", code=2)
    assert all(
        words in said
        for words in ("./data is larger than the upload limit of 4 KiB", "GARY_FILES_MAX", "absolute path")
    )
    project.deploy("volumes: ['./data:/data:ro']", host_paths=["data"])
    project.deploy("volumes: ['./data:/data']")
    assert (project.web.mounts[0].payload, project.web.mounts[0].imprint) == (None, UNKNOWN)


@pytest.mark.parametrize(("gary_says", "partition"), [("", Partition.HEAL), ("partition: hold", Partition.HOLD)])
def test_until_the_upgrade_has_ended_paths_are_the_hosts(project: Project, gary_says: str, partition: str) -> None:
    del project.agent.commands.answers["version"]
    logs = os.path.relpath("/var/log/shop", project.directory)
    project.deploy(f"volumes: ['./conf:/conf:ro', '{logs}:/logs'], x-gary: {{{gary_says}}}")
    assert (needed_format(from_json(project.sent("deploy")["spec"])), project.web.partition) == (1, partition)


def test_a_file_that_changes_or_cannot_be_read_is_named(tmp_path: Path) -> None:
    write(tmp_path, {"a": "1"})
    tree = survey(tmp_path, 10_000)
    write(tmp_path, {"a": "12"})
    with pytest.raises(CannotUpload, match="contains 'a', which changed while it was being read"):
        list(packed(tree, {}))
    (tmp_path / "a").unlink()
    with pytest.raises(CannotUpload, match="contains 'a', which cannot be read"):
        list(packed(tree, {}))
