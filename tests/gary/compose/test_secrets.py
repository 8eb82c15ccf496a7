"""``secrets`` and ``configs`` in Compose files."""

from __future__ import annotations

import posixpath
from pathlib import Path

import pytest

from gary.cli.images.building import command
from gary.compose import Application, ComposeError, ComposeErrors, Source, load, read
from tests.gary.compose.judge import config, write

FILES = {
    "compose.yaml": """
include: [sub/compose.yaml]
services:
  web:
    image: x
    secrets:
      - file
      - {source: variable, target: db/password, uid: "999", gid: "70", mode: 0440}
      - {source: shared, target: /etc/key, mode: "400"}
      - {source: old, mode: 288}
      - {source: included, mode: 0o600}
    configs: [text, {source: file, target: etc/app.conf}]
secrets:
  file: {file: ./a.txt}
  variable: {environment: WORD, name: other, labels: {a: b}}
  shared: {external: true, name: Tls.key}
  old: {external: {name: older}}
configs:
  text: {content: "a ${WORD} $$b"}
  file: {file: conf/app.conf, external: false}
""",
    "compose.override.yaml": "{services: {web: {secrets: [{source: file, uid: '1'}]}}, secrets: {file: {file: b.txt}}}",
    "sub/compose.yaml": "secrets: {included: {file: ./c.txt}}",
}


def application(service: str, top: str = "") -> Application:
    text = f"services: {{web: {{image: x, {service}}}}}\n{top}"
    return read([Source(Path("/shop/compose.yaml"), text)], {"WORD": "hunter2"}.get)


def test_secrets_and_configs_are_read_as_compose_reads_them(tmp_path: Path) -> None:
    write(tmp_path, FILES)
    theirs = config(tmp_path, environment={"WORD": "w"})
    ours = read([Source(tmp_path / name) for name in list(FILES)[:2]], {"WORD": "w"}.get)
    assert {entry.target: (entry.name, entry.uid, entry.gid, entry.mode) for entry in ours.spec.services[0].files} == {
        posixpath.join(directory, entry.get("target", entry["source"])): (
            entry["source"],
            int(entry.get("uid", 0)),
            int(entry.get("gid", 0)),
            int(entry.get("mode", "444"), 8),
        )
        for key, directory in (("secrets", "/run/secrets"), ("configs", "/"))
        for entry in theirs["services"]["web"][key]
    }
    assert {
        key: entry.path or entry.variable or entry.external or entry.value for key, entry in ours.declarations.items()
    } == {
        (kind, name): entry.get("file") or entry.get("environment") or entry.get("content") or entry["name"]
        for kind in ("secret", "config")
        for name, entry in theirs[f"{kind}s"].items()
    }


@pytest.mark.parametrize(
    ("service", "declared", "reason"),
    [
        ("secrets: [a=hunter2]", "{file: a}", "undeclared secret.*which has a"),
        ("configs: [a]", "{file: a}", "undeclared config"),
        ("secrets: a", "{file: a}", "expected a list"),
        ("secrets: [{target: b}]", "{file: a}", "missing required key source"),
        ("secrets: [{source: a, uid: www}]", "{file: a}", "uid"),
        ("secrets: [{source: a, mode: 04755}]", "{file: a}", "such as 0440"),
        ("secrets: [{source: a, target: .}]", "{file: a}", "is a directory"),
        ("secrets: [a], command: x, x-gary: {runtime: process}", "{file: a}", "a process uses the host's file system"),
        ("build: {secrets: [a]}", "{external: true}", "external secrets cannot be used in a build"),
        ("", "{file: a, content: hunter2}", "cannot be combined with file"),
        ("", "hunter2", "has no source for its value"),
        ("", "{external: true, name: a/b}", "letters, digits"),
        ("", "{content: 'a${hunter2!}'}", "invalid variable syntax after"),
        ("", "{content: !hunter2 }", "Put the value in quotes"),
        ("", "{content: *hunter2 }", "no anchor"),
        ("", "{content: 'hunter2}", "invalid YAML"),
    ],
)
def test_an_error_does_not_reveal_the_secret_value(service: str, declared: str, reason: str) -> None:
    with pytest.raises(ComposeErrors, match=reason) as caught:
        application(service, f"secrets: {{a: {declared}}}")
    assert "hunter" not in str(caught.value)


def test_a_warning_does_not_quote_the_rest_of_a_password() -> None:
    warnings: list[ComposeError] = []
    text = "{name: a, services: {a: {image: x}}, configs: {a: {content: pa$hunter2}}}"
    load(None, {}, text=text, warn=warnings.append)
    assert "Write $$" in str(warnings)
    assert "hunter" not in str(warnings)


def test_a_mount_takes_precedence_over_a_secret_with_the_same_target() -> None:
    found = application("secrets: [a], volumes: ['/a:/run/secrets/a']", "secrets: {a: {file: a}}")
    assert not found.spec.services[0].files


def test_only_relative_paths_not_marked_as_host_paths_are_uploaded() -> None:
    never_created = "{type: bind, source: f, target: /f, bind: {create_host_path: false}}"
    volumes = f"volumes: ['.:/a', '../b/:/b', '/shop/c:/c', '~/d:/d', './nfs/e:/e', {never_created}]"
    (web,) = application(volumes, "x-gary: {same_everywhere: [./nfs]}").spec.services
    assert [mount.beside for mount in web.mounts] == [".", "../b", "", "", "", ""]


def test_build_secret_values_appear_neither_in_arguments_nor_in_the_spec() -> None:
    top = "secrets: {a: {file: 'x,y'}, b: {environment: WORD}}"
    found = application("build: {secrets: [a, {source: b, target: token}]}", top)
    arguments = command(found.builds[0], "linux/amd64", "x", {}, has_buildx=True)
    assert arguments[-3:-1] == ['--secret=id=a,"src=/shop/x,y"', "--secret=id=token,env=GARY_BUILD_SECRET_1"]
    assert not found.spec.services[0].files
    assert "hunter" not in repr(found)
