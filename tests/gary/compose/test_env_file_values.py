"""No error or warning quotes a value from an environment file."""

from __future__ import annotations

import json
import random
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from gary.compose import ComposeError, ComposeErrors, Source, keys, read
from gary.compose.errors import Problems
from gary.compose.redaction import Redactor

CONSONANTS = "bcdfghjkmpqvwxz"
FORMS = (
    *("{a}", "{A}{b}", "{a} {b}", "{a}:{b}", "{a}={b}", "{a}/{b}", "./{a}/../{b}", "/{a}:/{b}:{a}", "~{a}", "{a},{b}"),
    *("{a}'{b}", '{a}"{b}\\', "{a}\x1b\u00e9\n{b}", "{A}.{b}!", "{a}{b}" * 9, "{a} == {b}", "{a}: expected {b}"),
    *("{n}", "-0{n}", "{n}{n}h", "{n}{n}p", "80:{n}", "{n}-1", "80/{a}", "[{a}]:80:80", "fe80::{n4}"),
    *("service:{a}", "container:{a}", "seccomp={a}", "on-failure:{a}", "gary.{a}=1", "net.{a}=1", "/x:size={a}"),
)
"""The shapes of a secret, chosen to reach the parsers' different errors. Letters and digits are filled in at random."""
WRITTEN = ("${PW}", "$PW", "x${PW}y", "/${PW:-d}", "${UNSET:?needs ${PW}}")
BESIDE: Mapping[str, Mapping[str, object]] = {
    keys.PORT: {"target": "80"},
    keys.MOUNT: {"type": "volume", "target": "/t"},
    keys.FILE: {"source": "a"},
    keys.INCLUDE: {"path": "other.yaml"},
    keys.EXTENDS: {"service": "a"},
    keys.ENV_FILE: {"path": ".env"},
    keys.HOOK: {"command": "true"},
}
"""The keys that a mapping needs, so that its other keys are read."""
SIBLINGS: tuple[Mapping[str, object], ...] = (
    {},
    {"ports": [{"target": 80, "published": 80, "mode": "ingress"}], "dns": "10.0.0.1", "hostname": "h"},
    {"build": {"context": ".", "platforms": ["linux/arm64"]}, "x-gary": {"runtime": "process"}, "network_mode": "host"},
)
"""Other keys of the service, whose errors may mention the value."""
SUPPORTED = [
    (scope, key) for scope in keys.KEYS for key, rule in keys.KEYS[scope].items() if isinstance(rule, keys.Supported)
]


def messages(directory: Path, compose: object) -> list[ComposeError]:
    found: list[ComposeError] = []
    text = compose if isinstance(compose, str) else json.dumps(compose)
    try:
        read([Source(directory / "compose.yaml", text)], {}.get, warn=found.append)
    except ComposeErrors as invalid:
        found += invalid.errors
    return found


def document(scope: str, key: str, value: object, siblings: Mapping[str, object]) -> dict[str, object]:
    """Return a Compose file that has ``value`` at ``key`` of ``scope``."""
    beside = {**BESIDE, keys.SERVICE: {"image": "img", **siblings}}
    tree: dict[str, object] = {**beside.get(scope, {}), key: value}
    while scope:
        scope, _, name = scope.rpartition(".")
        inner = [tree] if name.endswith("[]") else tree
        tree = {**beside.get(scope, {}), name.removesuffix("[]").replace("*", "a"): inner}
    return {"name": "app", "services": {"a": {"image": "img"}}, **tree}


def secrets(rng: random.Random, count: int) -> Iterator[tuple[str, set[str]]]:
    """Yield secrets of ``count`` forms, each with the parts of it that a message must not contain."""
    for form in rng.sample(FORMS, count):
        a, b = ("".join(rng.choices(CONSONANTS, k=rng.choice((5, 9)))) for _ in range(2))
        n = "".join(rng.choices("789", k=7))
        parts = {word[at : at + 4] for word in (a, b, n) for at in range(len(word) - 3)}
        yield form.format(a=a, A=a.upper(), b=b, n=n, n4=n[:4]), parts


def check_every_key(directory: Path, seed: int, secrets_per_key: int) -> None:
    rng, leaks, count = random.Random(seed), [], 0
    (directory / "other.yaml").write_text("services: {b: {image: img, build: missing, env_file: missing}}")
    for scope, key in SUPPORTED:
        for secret, parts in secrets(rng, secrets_per_key):
            written = rng.choice((WRITTEN[0], rng.choice(WRITTEN)))
            (directory / ".env").write_text(f"PW={json.dumps(secret, ensure_ascii=False)}".replace("\\u001b", "\x1b"))
            for value in (written, [written], {"a": written}):
                for message in messages(directory, document(scope, key, value, rng.choice(SIBLINGS))):
                    shown = str(message).replace(str(directory), "")
                    count += "PW" in shown
                    if any(part in shown.lower() for part in parts):
                        leaks.append(f"{secret!r} as {written}: {shown}")
    assert not leaks, "\n".join([f"seed {seed}:", *leaks[:40]])
    assert count > len(SUPPORTED) * secrets_per_key // 4, "too few messages were about the secret"


@pytest.mark.long
def test_no_message_about_any_key_has_a_part_of_a_value_from_an_env_file(tmp_path: Path) -> None:
    check_every_key(tmp_path, seed=1, secrets_per_key=2)


@pytest.mark.soak
def test_no_message_has_a_part_of_a_secret_of_any_form(tmp_path: Path) -> None:
    check_every_key(tmp_path, seed=2, secrets_per_key=len(FORMS))


@pytest.mark.parametrize(
    ("service", "value", "reason"),
    [
        ("ports: ['${PW}:80']", "hunter2", "invalid port '${PW}:80': expected a port number or a range of ports"),
        ("ports: ['${PW}:eighty']", "8080", "invalid port 'eighty': expected a port number or a range of ports"),
        ("ports: ['${PW}:80', '${PW}:81']", "8080", "host port ${PW}:81 is published twice"),
        ("scale: $PW", "-1", "invalid value $PW: must be between 0 and "),
        ("restart: '${PW}'", "always on", "invalid restart policy '${PW}': expected no, always, on-failure, "),
        (
            "env_file: '${PW}/app.env'",
            "my own file",
            "the file ${PW}/app.env cannot be read: No such file",
        ),
        ("profiles: ['${PW}']", "dev", "service skipped: enable it with --profile ${PW}"),
        ("user: '${USER:?not ${PW}}'", "hunter2", "required variable USER has no value: not ${PW}"),
        ("user: '${PW}', init: maybe", "true", "invalid boolean 'maybe': expected true or false"),
    ],
)
def test_a_message_shows_the_variable_as_written(tmp_path: Path, service: str, value: str, reason: str) -> None:
    (tmp_path / ".env").write_text(f"PW={value}")
    first, *_ = messages(tmp_path, f"name: app\nservices: {{a: {{image: img, {service}}}}}")
    assert first.reason.startswith(reason)
    assert (first.file, first.line, first.key[:10]) == (str(tmp_path / "compose.yaml"), 2, "services.a")


@pytest.mark.parametrize("secret", ["9989989", "my dev", "a: expected b"])
@pytest.mark.parametrize("include", ["'${PW}/other.yaml'", "{path: other.yaml, project_directory: '${PW}'}"])
def test_paths_in_an_included_directory_show_the_variable(tmp_path: Path, secret: str, include: str) -> None:
    (tmp_path / ".env").write_text(f"PW={secret}")
    for directory in (tmp_path, tmp_path / secret):
        directory.mkdir(exist_ok=True)
        (directory / "other.yaml").write_text("services: {b: {image: img, env_file: missing}}")
    (error,) = messages(tmp_path, f"name: app\ninclude: [{include}]")
    assert error.file in ("${PW}/other.yaml", str(tmp_path / "other.yaml"))
    assert error.reason.startswith("the file ${PW}/missing cannot be read")


def test_a_value_from_the_shell_is_still_quoted(tmp_path: Path) -> None:
    (tmp_path / ".env").write_text("PORT=1")
    with pytest.raises(ComposeErrors, match="invalid port 'eighty'"):
        read([Source(tmp_path / "c.yaml", "services: {a: {image: i, ports: [$PORT]}}")], {"PORT": "eighty"}.get)


@pytest.mark.parametrize(
    "line",
    [
        *("PW=x${7hunter2}y", "PW=x${a hunter2}", "PW=x${hunter2", "PW=x${a?hunter2}", "PW=x${hunter2:?}"),
        *(
            "PW='hunter2",
            "PW='a'hunter2",
            "PW hunter2",
            'PW="hunter2\\0000"',
            "COMPOSE_PROJECT_NAME=hunter2" + "!x" * 64,
        ),
    ],
)
@pytest.mark.parametrize("service", ["environment: [PW]", "env_file: .env"])
def test_an_error_in_an_env_file_does_not_quote_the_value(tmp_path: Path, line: str, service: str) -> None:
    (tmp_path / ".env").write_text(line)
    found = messages(tmp_path, f"name: app\nservices: {{a: {{image: img, {service}}}}}")
    assert found
    assert "hunter" not in "".join(map(str, found))


def test_an_error_that_is_found_after_parsing_does_not_quote_the_value(tmp_path: Path) -> None:
    (tmp_path / ".env").write_text("PW=hunter2")
    text = "name: app\nservices: {a: {build: {context: '${PW}'}}}"
    (build,), problems = read([Source(tmp_path / "compose.yaml", text)], {}.get).builds, Problems()
    problems.add(build.place, f"the build context {build.context} does not exist")
    assert problems.errors[0].reason == "the build context ${PW} does not exist"


@pytest.mark.parametrize(("value", "is_refused"), [("true", True), ("1", True), ("false", False)])
def test_a_dotenv_file_that_disables_itself_is_refused(tmp_path: Path, value: str, is_refused: bool) -> None:
    """Compose then uses only the file's ``COMPOSE_*`` variables."""
    (tmp_path / ".env").write_text(f"COMPOSE_DISABLE_ENV_FILE={value}\nTAG=1\n")
    sources = [Source(tmp_path / "compose.yaml", "name: shop\nservices: {web: {image: 'web:$TAG'}}")]
    if is_refused:
        with pytest.raises(ComposeErrors, match="COMPOSE_DISABLE_ENV_FILE"):
            read(sources, {}.get)
    else:
        assert read(sources, {}.get).spec.services[0].image == "web:1"


def test_a_resolved_path_that_is_cut_within_a_word_shows_the_variable():
    redactor = Redactor()
    redactor.add_use("path", "$PW", "./x/../hunter2", {"PW": "./x/../hunter2"})
    assert redactor.redacted("no service mounts '/srv/shop/hunt'", "path") == "no service mounts '$PW'"
