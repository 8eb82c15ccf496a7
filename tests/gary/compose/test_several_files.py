"""Checks that merged, extended and included files mean the same to Gary as to the real Docker Compose."""

from __future__ import annotations

from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st

from gary.compose import ComposeError, ComposeErrors, Source, load, read
from gary.compose.assembly import Assembly
from gary.compose.errors import Problems
from gary.compose.readers import host_path, items, text
from gary.compose.tree import Node, under
from tests.gary.compose.judge import config, ours, theirs, write
from tests.gary.compose.test_errors import HERE, VALUES, spec_or_errors

PATHS = "image: x, volumes: ['./data:/data'], env_file: vars"
FORMS = {
    "user": ["one", "two"],
    "command": ["run 'a b'", "[go]", "[]", "null"],
    "environment": ["[A=1, B=1]", "{A: 2, C: x=y}", "[B]", "{A: }", "{A: !reset null, D: 1}"],
    "labels": ["[a=1, b]", "{a: 2}", "{b: !override 3}"],
    "ports": ["['80:80', 90]", "['80:80/udp']", "[{target: 80, published: '80'}]", "['127.0.0.1:81:80']"],
    "volumes": ["['./a:/a', /b]", "['../c:/a:ro']", "[{type: bind, source: ./d, target: /b}]"],
    "healthcheck": ["{test: [CMD, a]}", "{test: b}", "{interval: 5s}"],
    "logging": ["{driver: local, options: {a: x}}", "{driver: syslog}", "{options: {b: x}}"],
    "dns": ["10.0.0.1", "[10.0.0.2, 10.0.0.1]"],
    "cap_add": ["[CHOWN]", "[KILL, CHOWN]"],
    "networks": ["[front]", "{back: }", "{front: {aliases: [other]}}"],
    "depends_on": ["[db]", "{db: {condition: service_healthy, required: false}}"],
}
LAYER = st.fixed_dictionaries(
    {},
    optional={
        key: st.sampled_from([*forms, *forms, "!reset null", f"!override {forms[0]}"]) for key, forms in FORMS.items()
    },
).map(lambda keys: "".join(f", {key}: {value}" for key, value in keys.items()))


def assert_same_as_compose(directory: Path, files: dict[str, str], *named: str, is_new: bool = False) -> None:
    write(directory, files)
    spec = read([Source(directory / name) for name in named], lambda name: None).spec
    assert ours(spec) == theirs(config(directory, *(f"--file={name}" for name in named), is_new=is_new))


def test_paths_in_an_override_are_relative_to_the_first_file(tmp_path: Path) -> None:
    files = {
        "a.yaml": "name: one\nservices: {web: {image: x, user: $COMPOSE_PROJECT_NAME}, gone: {image: x}}",
        "sub/b.yaml": f"services: {{web: {{{PATHS}}}}}\n---\nname: My.Shop\nservices: {{gone: !reset null}}",
        "vars": "A=top",
        "empty.yaml": "# nothing yet",
    }
    assert_same_as_compose(tmp_path, files, "a.yaml", "sub/b.yaml", "empty.yaml")


def test_paths_in_an_extended_service_are_relative_to_its_own_file(tmp_path: Path) -> None:
    files = {
        "a.yaml": "services: {web: {extends: {file: sub/b.yaml, service: b}, env_file: vars}, two: {extends: web}}",
        "sub/b.yaml": "services: {b: {extends: {file: deep/c.yaml, service: c}, volumes: ['.:/b']}, not: {build: .}}",
        "sub/deep/c.yaml": f"services: {{c: {{{PATHS}}}}}",
        "sub/deep/vars": "A=deep\nB=deep",
        "vars": "A=top",
    }
    assert_same_as_compose(tmp_path, files, "a.yaml")


def test_an_included_file_has_its_own_directory_and_variables(tmp_path: Path) -> None:
    files = {
        "a.yaml": "include: [sub/b.yaml, {path: [c.yaml, d.yaml], project_directory: sub, env_file: other}, db.yaml]",
        "over.yaml": "services: {b: {volumes: ['./more:/more']}}",
        "sub/b.yaml": f"include: [../db.yaml]\nservices: {{b: {{{PATHS}, user: $A-$B, environment: [B]}}}}",
        "c.yaml": f"services: {{c: {{{PATHS}}}}}",
        "d.yaml": "services: {c: {user: $B, depends_on: [db]}}",
        "db.yaml": "services: {db: {image: x, volumes: ['data:/data']}}\nvolumes: {data: }",
        ".env": "A=top",
        "sub/.env": "A=sub\nB=sub",
        "sub/vars": "C=1",
        "other": "B=other",
    }
    assert_same_as_compose(tmp_path, files, "a.yaml", "over.yaml")


def test_the_including_file_overrides_and_extends_included_services(tmp_path: Path) -> None:
    own = """
services:
  b: {user: top, volumes: ['./more:/more'], labels: !reset null, environment: {D: top}}
  two: {extends: b, ports: ['80:80']}
  three: {extends: two, ports: !reset null}
"""
    files = {
        "a.yaml": f"include: [sub/b.yaml]{own}",
        "sub/b.yaml": f"services: {{b: {{{PATHS}, user: sub, labels: [a=1], environment: [B, D=sub]}}}}",
        "sub/.env": "B=sub",
        "sub/vars": "C=1",
    }
    assert_same_as_compose(tmp_path, files, "a.yaml", is_new=True)


def test_a_file_that_is_included_twice_has_its_hooks_once(tmp_path: Path) -> None:
    hooked = "services: {c: {image: x, post_start: [command: a]}}"
    write(tmp_path, {"a": "name: app\ninclude: [b, c]", "b": "include: [c]", "c": hooked})
    assert len(load(tmp_path / "a", {}).services[0].post_start) == 1


def test_a_default_may_have_braces_and_a_line_two_variables(tmp_path: Path) -> None:
    lines = """A="1" B=2\nC=${A:-{"a":{"b":1}}} z\nD=${A:-{}}\nE=${NONE:-{x}}\nF=${NONE:+{x}}\nG=${A:-{x}\n"""
    assert_same_as_compose(tmp_path, {"a.yaml": f"services: {{web: {{{PATHS}}}}}", "vars": lines}, "a.yaml")


@pytest.mark.long
@settings(
    max_examples=10, derandomize=True, deadline=None, phases=[Phase.generate], suppress_health_check=list(HealthCheck)
)
@given(st.lists(st.tuples(LAYER, LAYER, LAYER), min_size=10, max_size=10))
def test_any_layers_are_merged_as_compose_merges_them(layers: list[tuple[str, str, str]]) -> None:
    base = over = "services:\n"
    main = "name: shop\nnetworks: {front: , back: }\nservices:\n  db: {image: x}\n"
    for index, (first, second, third) in enumerate(layers):
        base += f"  b{index}: {{image: x{first}}}\n"
        main += f"  s{index}: {{extends: {{file: sub/base.yaml, service: b{index}}}{second}}}\n"
        over += f"  s{index}: {{image: z{third}}}\n"
    with TemporaryDirectory() as directory:
        assert_same_as_compose(
            Path(directory).resolve(), {"sub/base.yaml": base, "a.yaml": main, "b.yaml": over}, "a.yaml", "b.yaml"
        )


@given(st.sampled_from([*FORMS, "build", "secrets", "env_file", "extends"]), VALUES, VALUES)
def test_any_two_values_of_a_key_give_a_spec_or_errors(key: str, first: str, second: str) -> None:
    spec_or_errors("\n---\n".join(f"services:\n web:\n  image: x\n  {key}: {value}" for value in (first, second)))


def test_build_secrets_and_configs_are_merged_and_keep_their_directory(tmp_path: Path) -> None:
    write(tmp_path, {"sub/b.yaml": "services: {web: {build: ./app, secrets: [a, b], configs: [c]}}"})
    over = "build: {target: last}, secrets: [{source: d, target: /run/secrets/a}], configs: [{source: c}]"
    source = Source(None, f"include: [sub/b.yaml]\n---\nservices: {{web: {{{over}}}}}")
    tree = Assembly(tmp_path, Problems(), lambda place, reason: None).tree([source], lambda name: None)

    def at(*keys: str) -> Node:
        found = under(tree, "services", "web", *keys)
        assert found is not None
        return found

    context = at("build", "context")
    assert host_path(text(context), tmp_path, context.place) == str(tmp_path / "sub/app")
    assert text(at("build", "target")) == "last"
    assert [text(under(item, "source") or item) for item in items(at("secrets"))] == ["d", "b"]
    assert len(items(at("configs"))) == 1


def test_a_reset_without_effect_causes_a_warning() -> None:
    warnings: list[ComposeError] = []
    written = "services: {web: {image: x, labels: [a=1]}}\n---\nservices: {web: {labels: {a: !reset null}}}"
    load(HERE, {}, text=written, warn=warnings.append)
    assert [(warning.line, warning.reason.partition(":")[0]) for warning in warnings] == [
        (3, "!reset of a has no effect")
    ]


@pytest.mark.parametrize(
    ("main", "other", "where", "reason"),
    [
        ("include: [b]", "\nservices: {web: {image: x, init: maybe}}", "b:2", "true or false"),
        ("include: [b]", "services: {web: {image: x}}\nvolums: {}", "b:2", "unknown key"),
        ("include: [b]", "services:\n\tweb: {}", "b:2", "a tab"),
        ("include: [b]", "include: [a]", "b:1", "circular include"),
        ("\ninclude: [none]", "", "a:2", "none cannot be read"),
        ("include: ['oci://example.org/app']", "", "a:1", "remote Compose files are not supported"),
        ("include: [{path: []}]", "", "a:1", "files to include is empty"),
        ("services: {web: {extends: {file: b, service: s}}}", "\nservices: {s: {image: a b}}", "b:2", "a b"),
        ("services: {web: {extends: {file: b, service: s}}}", "services: {}", "a:1", "/b does not define"),
        ("services: {web: {extends: {file: b}}}", "", "a:1", "missing required key service"),
        ("services:\n  one: {extends: two}\n  two: {extends: one}", "", "a:2", "/a:3 -> "),
        ("services: {web: {image: x, ports: [a]}}\n---\nservices: {web: {ports: [80]}}", "", "a:1", "port"),
    ],
)
def test_an_error_names_its_own_file_and_line(tmp_path: Path, main: str, other: str, where: str, reason: str) -> None:
    write(tmp_path, {"a": main, "b": other})
    with pytest.raises(ComposeErrors) as raised:
        load(tmp_path / "a", {})
    (error,) = raised.value.errors
    assert f"{Path(error.file).name}:{error.line}" == where
    assert reason in error.reason


def test_the_number_of_included_files_is_limited(tmp_path: Path) -> None:
    write(tmp_path, {f"f{i}": f"include: [f{i + 1}, f{i + 1}]" for i in range(12)} | {"f12": ""})
    with pytest.raises(ComposeErrors, match="too many Compose files"):
        load(tmp_path / "f0", {})
