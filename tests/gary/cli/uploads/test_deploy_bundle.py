"""Tests of the files, secrets and configs that ``gary deploy`` uploads, and of the notes that it prints about them."""

from __future__ import annotations

import io
import os
import tarfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from gary.cli.uploads.payload_spool import INLINE_TOTAL_BYTES_MAX
from gary.cli.uploads.tar_archives import CannotUpload, packed, survey
from gary.spec import Mount, Payload, Service, from_json
from gary.spec.host_data import UNKNOWN
from tests.gary.agent_double import AgentDouble, PreparedCommands
from tests.gary.cli.support import DEPLOYED, WHOLE, gary, some_content
from tests.gary.compose.judge import write


@dataclass
class Project:
    directory: Path
    agent: AgentDouble

    def deploy(self, service: str, top: str = "", code: int = 0, **answer: object) -> str:
        """Run ``gary deploy --dry-run`` and return its output, joined into one line."""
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
    monkeypatch.setenv("PATH", "")  # Hide the docker command, so that no engine is queried for images.
    write(tmp_path, {"conf/a": "1", "conf/sub/b": "22", "data/rows": "333"})
    return Project(tmp_path, agent)


def entries(mount: Mount) -> dict[str, tarfile.TarInfo]:
    assert mount.payload is not None
    with tarfile.open(fileobj=io.BytesIO(mount.payload.data or b"")) as archive:
        return {entry.name: entry for entry in archive}


def test_secrets_and_configs_from_every_source_are_uploaded_without_being_printed(project: Project) -> None:
    write(project.directory, {".env": "WORD=hunter2", "word": "hunter1\n"})
    (project.directory / "word").chmod(0o700)
    top = "secrets: {a: {file: word}, b: {environment: WORD}, unused: {file: x}}\nconfigs: {c: {content: hunter3}}"
    output = project.deploy("secrets: [a, b], configs: [c]", top)
    assert {file.name: (file.payload, file.mode) for file in project.web.files} == {
        "a": (Payload.of(b"hunter1\n"), 0o555),
        "b": (Payload.of(b"hunter2"), 0o444),
        "c": (Payload.of(b"hunter3"), 0o444),
    }
    assert "the secret a would be uploaded and mounted at /run/secrets/a" in output
    assert "hunter" not in output


def test_all_unreadable_secrets_are_reported_at_once(project: Project) -> None:
    os.mkfifo(project.directory / "fifo")
    top = "secrets: {a: {file: x}, b: {environment: hunter2}, d: {file: fifo}}"
    output = project.deploy("secrets: [a, b, d]", top, code=2)
    assert all(expected in output for expected in ("No such file", "is not set", "is not a regular file"))
    assert "hunter" not in output


def test_a_secret_whose_file_is_a_directory_is_uploaded_like_a_read_only_mount(project: Project) -> None:
    project.deploy("secrets: [keys]", "secrets: {keys: {file: conf}}")
    (mount,) = project.web.mounts
    assert (mount.beside, mount.target, mount.read_only, project.web.files) == ("conf", "/run/secrets/keys", True, ())
    assert "sub/b" in entries(mount)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can change an owner")
@pytest.mark.parametrize(
    ("owner", "mode", "user", "expected"),
    [
        (999, 0o400, "app", (999, 5, 0o400)),
        (1000, 0o600, "1000:1000", (1000, 5, 0o600)),
        (1000, 0o600, "app", (0, 0, 0o444)),
        (999, 0o644, "999", (0, 0, 0o444)),
    ],
)
def test_a_private_secret_keeps_an_owner_that_is_meant_for_the_container(
    project: Project, monkeypatch: pytest.MonkeyPatch, owner: int, mode: int, user: str, expected: tuple[int, ...]
) -> None:
    monkeypatch.setenv("SUDO_UID", "1000")
    os.chown(project.directory / "conf/a", owner, 5)
    (project.directory / "conf/a").chmod(mode)
    project.deploy(f"secrets: [key], user: '{user}'", "secrets: {key: {file: conf/a}}")
    assert [(file.uid, file.gid, file.mode) for file in project.web.files] == [expected]


def test_a_read_only_path_that_exists_nowhere_is_an_empty_directory(project: Project) -> None:
    absent, volumes = [str(project.directory / "gone")], "volumes: ['./gone:/a:ro', '/a/cache', './theirs:/b:ro']"
    assert "./gone exists neither here nor on a host" in project.deploy(volumes, absent_paths=absent)
    assert (list(entries(project.web.mounts[0])), project.web.mounts[2].beside) == ([".", "cache"], "")


def test_a_directory_is_uploaded_with_modes_and_symlinks_but_without_timestamps(project: Project) -> None:
    conf = project.directory / "conf"
    (conf / "a").chmod(0o750)
    (conf / "sub/in").symlink_to("../a")
    (conf / "out").symlink_to("../data")
    os.mkfifo(conf / "fifo")
    output, first = project.deploy("volumes: ['./conf:/conf:ro']"), project.web
    found = entries(first.mounts[0])
    assert list(found) == [".", "a", "out", "sub", "sub/b", "sub/in"]
    assert (found["a"].mode, found["a"].uid, found["out"].linkname) == (0o750, os.getuid(), "../data")
    assert all(
        expected in output
        for expected in ("./conf (2 files, 3 B) would be uploaded", "devices: 'fifo'", "not uploaded: 'out'")
    )
    os.utime(conf / "a", (1, 1))
    project.deploy("volumes: ['./conf:/conf:ro']")
    assert project.web == first


def test_a_read_only_directory_contains_mount_points_but_not_the_nested_writable_data(project: Project) -> None:
    volumes = "volumes: ['.:/app:ro', './data:/app/data', '/app/x/cache', './conf/a:/app/a:ro']"
    project.deploy(volumes + ", configs: [{source: c, target: /app/c}]", "configs: {c: {content: x}}")
    found = entries(project.web.mounts[0])
    assert [found[name].isdir() for name in ("data", "x", "x/cache", "a", "c")] == [True, True, True, False, False]
    assert "data/rows" not in found
    assert "rows" in entries(project.web.mounts[1])


def test_missing_paths_special_files_and_paths_inside_writable_mounts_are_not_uploaded(project: Project) -> None:
    os.mkfifo(project.directory / "fifo")
    output = project.deploy("volumes: ['./data:/a', './data/rows:/b:ro', './new:/c', './gone:/d:ro', './fifo:/e']")
    assert [mount.beside for mount in project.web.mounts if not mount.payload] == ["data/rows", "new", "", ""]
    assert all(
        expected in output
        for expected in (
            "inside the writable mount ./data",
            "./gone does not exist on this machine",
            "./fifo is a socket",
        )
    )


def test_files_too_large_for_the_spec_are_offered_as_blobs(project: Project) -> None:
    write(project.directory, {str(number): str(number) * 50_000 for number in range(5)})
    project.deploy(f"volumes: {[f'./{number}:/{number}:ro' for number in range(5)]}")
    payloads = [mount.payload for mount in project.web.mounts if mount.payload]
    assert 0 < sum(len(payload.data or b"") for payload in payloads) <= INLINE_TOTAL_BYTES_MAX
    assert [blob["digest"] for blob in project.sent("resolve")["blobs"]] == [
        payload.digest for payload in payloads if not payload.data
    ]


def test_a_deploy_waits_for_the_copies_of_large_files(project: Project, commands: PreparedCommands) -> None:
    write(project.directory, {"conf/a": "x" * 100_000})
    project.deploy("volumes: ['./conf:/conf:ro']")
    commands.answers["status"] = WHOLE | {"large_files": [some_content("the path conf", ["a"])]}
    result = gary(project.agent, "deploy", project.directory / "compose.yaml", "-d", "--timeout", "0")
    assert (result.exit_code, "the path conf: 1 of 2 copies" in result.stderr) == (1, True)


def test_initial_contents_that_the_cluster_does_not_need_are_not_uploaded(project: Project) -> None:
    project.deploy("volumes: ['./data:/data', './conf:/conf']", seeds_needless=["data"])
    assert [mount.beside for mount in project.web.mounts if mount.payload] == ["conf"]


def test_the_upload_limit_rejects_only_paths_that_must_be_uploaded(
    project: Project, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("GARY_FILES_MAX", "4k")
    write(project.directory, {"data/rows": "x" * 5000})
    output = project.deploy("volumes: ['./data:/data:ro']", code=2)
    assert all(
        expected in output
        for expected in ("./data is larger than the upload limit of 4 KiB", "GARY_FILES_MAX", "absolute path")
    )
    project.deploy("volumes: ['./data:/data:ro']", host_paths=["data"])
    project.deploy("volumes: ['./data:/data']")
    assert (project.web.mounts[0].payload, project.web.mounts[0].imprint) == (None, UNKNOWN)


def test_a_file_that_changes_or_cannot_be_read_is_named_in_the_error(tmp_path: Path) -> None:
    write(tmp_path, {"a": "1"})
    tree = survey(tmp_path, 10_000)
    write(tmp_path, {"a": "12"})
    with pytest.raises(CannotUpload, match="contains 'a', which changed while it was being read"):
        list(packed(tree, {}))
    (tmp_path / "a").unlink()
    with pytest.raises(CannotUpload, match="contains 'a', which cannot be read"):
        list(packed(tree, {}))


def left_edits(*edits: tuple[str, str, bool], cause: str = "written") -> dict[str, Any]:
    rows = [{"name": name, "change": change, "is_conflict": is_conflict} for name, change, is_conflict in edits]
    row = {"path": "conf", "node_name": "b", "cause": cause, "reason": "why", "slot": "web/1", "target": "/etc/app"}
    return {"hosts": [{**row, "count": len(rows), "edits": rows}]}


CONF = "volumes: ['./conf:/etc/app']"


def test_edits_that_would_stay_behind_are_refused_until_the_file_says_data_or_code(project: Project) -> None:
    project.agent.commands.answers["left_edits"] = left_edits(("sub/b", "added", False), ("a%20b", "deleted", False))
    output = project.deploy(CONF, code=5, seeds_needless=["conf"], kept_mounts=["conf"])
    assert (project.web.mounts[0].payload, {*project.sent("left_edits")["files"]}) == (None, {".", "a", "sub", "sub/b"})
    assert "./conf: why added sub/b deleted a b Say what ./conf is, in the x-gary of web: code: [./conf]" in output
    assert [operation for operation, _ in project.agent.commands.asked].count("deploy") == 1  # Only the plan.
    for key in ("code", "include_data"):
        assert "why" not in project.deploy(f"{CONF}, x-gary: {{{key}: [./conf]}}", kept_mounts=["conf"])


@pytest.mark.parametrize(
    ("path", "name", "command"),
    [("conf", "rows", "conf/FILE shop/web/1:/etc/app/FILE"), ("conf/a", ".", "shop/web/1 -i -- dd of=/etc/app < ")],
)
def test_code_is_refused_if_a_file_has_changed_on_both_sides(
    project: Project, path: str, name: str, command: str
) -> None:
    (row,) = left_edits((name, "changed", True), ("other", "added", False))["hosts"]
    project.agent.commands.answers["left_edits"] = {"hosts": [{**row, "path": path}]}
    output = project.deploy(f"volumes: ['./{path}:/etc/app'], x-gary: {{code: [/etc/app]}}", code=5, kept_mounts=[path])
    assert (command in output, "added other" in output) == (True, False)


def test_code_does_not_overwrite_a_hosts_own_checkout(project: Project) -> None:
    project.agent.commands.answers["left_edits"] = left_edits(("a", "changed", False), cause="checkout")
    assert "code: [" not in project.deploy(f"{CONF}, x-gary: {{code: [./conf]}}", code=5, kept_mounts=["conf"])


@pytest.mark.parametrize(
    "service",
    [
        "volumes: ['./conf:/c:ro'], x-gary: {code: [./conf]}",
        "volumes: ['/srv/c:/c'], x-gary: {code: [/c]}",
        "volumes: ['./conf:/c'], x-gary: {code: [./conf], include_data: [/c]}",
    ],
)
def test_only_a_writable_upload_that_is_no_data_can_be_code(project: Project, service: str) -> None:
    assert "x-gary.code" in project.deploy(service, code=2)


def test_a_new_mode_is_an_edit_and_a_bytecode_cache_is_not_uploaded(project: Project) -> None:
    project.deploy(CONF)
    first = project.web.mounts[0]
    write(project.directory, {"conf/sub/__pycache__/b.pyc": "old"})
    project.deploy(CONF)
    assert project.web.mounts[0] == first
    (project.directory / "conf/a").chmod(0o751)
    project.deploy(CONF)
    assert (project.web.mounts[0].imprint, project.web.mounts[0].modes != first.modes) == (first.imprint, True)


@pytest.mark.parametrize(("node", "exit_code"), [("b" * 16, 1), (None, 0)])
def test_a_deploy_fails_if_a_running_replica_has_not_got_its_edits(
    project: Project, commands: PreparedCommands, node: str | None, exit_code: int
) -> None:
    slots = [{**WHOLE["slots"][0], "slot": "web/1", "node": node}]
    commands.answers["status"] = {**WHOLE, "slots": slots}
    commands.answers["left_edits"] = left_edits(("a", "changed", False), cause="not_restarted")
    project.deploy(CONF, updated_mounts=["conf"])
    result = gary(project.agent, "deploy", project.directory / "compose.yaml")
    assert (result.exit_code, "your edits have not arrived" in result.stderr) == (exit_code, exit_code == 1)


def test_a_writable_mount_inside_another_is_no_edit_of_the_outer_one(project: Project) -> None:
    volumes = "volumes: ['./conf:/conf', './conf/sub:/sub']"
    project.deploy(volumes)
    first = project.web.mounts[0]
    write(project.directory, {"conf/sub/b": "written"})
    project.agent.commands.answers["left_edits"] = {"hosts": []}
    project.deploy(volumes, updated_mounts=["conf"])
    assert (project.web.mounts[0].imprint, list(entries(project.web.mounts[0]))) == (first.imprint, [".", "a"])
    assert "sub/b" in entries(first)
