"""Small input that would expand to something huge is refused early, and large real input is not."""

from __future__ import annotations

from pathlib import Path

import pytest

from gary.compose import ComposeErrors, load
from tests.gary.compose.judge import write

LARGE = f"A={'x' * 100_000}\n"


def _services(body: str, count: int = 250) -> str:
    return "services:" + "".join(f"\n  s{n}: {{image: x, {body}}}" for n in range(count))


def _many(template: str, count: int) -> str:
    return ", ".join(template.format(n) for n in range(count))


EXPANDING = {
    "variables in .env": {
        ".env": LARGE + "".join(f"B{n}=y$A\n" for n in range(20_000)),
        "compose.yaml": _services("", 1),
    },
    "an env_file in each service": {"e": LARGE + "B=y$A\nC=y$A", "compose.yaml": _services("env_file: e")},
    "a label_file in each service": {"e": LARGE + "B=y$A\nC=y$A", "compose.yaml": _services("label_file: e")},
    "a raw env_file": {
        ".env": LARGE + "B=$A",
        "e": "A\nB",
        "compose.yaml": _services("env_file: [{path: e, format: raw}]"),
    },
    "names without values": {".env": LARGE + "B=$A", "compose.yaml": _services("environment: [A, B]")},
    "arguments of builds": {".env": LARGE + "B=$A", "compose.yaml": _services("build: {args: [A, B]}")},
    "secrets from a variable": {
        ".env": LARGE,
        "compose.yaml": f"{_services('', 1)}\nsecrets: {{{_many('p{}: {{environment: A}}', 400)}}}",
    },
    "a seccomp profile": {"p": f'"{"x" * 200_000}"', "compose.yaml": _services("security_opt: ['seccomp:p']")},
    "an unused default": {
        ".env": "A=1",
        "compose.yaml": f"x-a: &a '${{A:+}}${{B:+{'x' * 200_000}}}'\n{_services('user: *a')}",
    },
    "extends": {
        "base.yaml": f"services: {{base: {{labels: {{a: {'x' * 200_000}}}}}}}",
        "compose.yaml": _services("extends: {file: base.yaml, service: base}"),
    },
    "include": {
        ".env": "",
        "part/.env": LARGE + "B=y$A",
        "part/a.yaml": _services("", 1),
        "compose.yaml": f"include: [{_many('part/a.yaml', 400)}]",
    },
    "options of a volume": {
        "compose.yaml": f"{_services('volumes: [v:/v]')}\nvolumes: {{v: {{labels: {{a: {'x' * 200_000}}}}}}}"
    },
    "volumes_from": {
        "compose.yaml": _services("volumes_from: [own]") + f"\n  own: {{image: x, volumes: ['/{'x' * 200_000}:/v']}}"
    },
    "published ranges": {"compose.yaml": _services("ports: ['1-4000']")},
    "exposed ranges": {"compose.yaml": _services("expose: ['1-4000']")},
}


@pytest.mark.long
@pytest.mark.parametrize("kind", EXPANDING)
def test_input_that_multiplies_is_one_error_before_it_is_expanded(kind: str, tmp_path: Path) -> None:
    write(tmp_path, EXPANDING[kind])
    with pytest.raises(ComposeErrors) as raised:
        load(tmp_path / "compose.yaml", {})
    (error,) = raised.value.errors
    assert "expand to more than" in error.reason
    assert error.line


@pytest.mark.long
def test_a_large_real_application_is_within_the_limits(tmp_path: Path) -> None:
    variables = "".join(f"# {'About it. ' * 20}\n\nVARIABLE_{n}=value-{n}\n" for n in range(200))
    base = "\n  base: {image: x, env_file: .env}\n  media: {image: x, ports: ['10000-14000:10000-14000/udp']}"
    write(tmp_path, {".env": variables, "compose.yaml": _services("extends: base", 60) + base})
    assert len(load(tmp_path / "compose.yaml", {}).services) == 62


def test_reading_stops_early_in_a_file_with_an_error_on_every_line(tmp_path: Path) -> None:
    write(tmp_path, {".env": "no variable\n" * 80_000, "compose.yaml": _services("", 1)})
    with pytest.raises(ComposeErrors, match="too many errors: stopped reading after 1000"):
        load(tmp_path / "compose.yaml", {})
