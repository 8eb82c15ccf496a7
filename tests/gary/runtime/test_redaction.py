"""The error of a container that cannot start shows its cause, and none of the passwords in its settings."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.runtime.base import Health
from gary.runtime.docker.errors import shorten_error
from gary.runtime.errors import StartRefused
from gary.runtime.process_commands import program_of
from gary.runtime.redaction import Confidential
from gary.spec import Healthcheck, Mount, MountType, Port, RuntimeName, Service
from gary.spec.model import Hook
from tests.engines.engines import Engine
from tests.gary.runtime.docker.test_docker import bench_on

PASSWORD = "hunter2Xq"


def volume(**options: str) -> dict[str, Any]:
    return {"mounts": (Mount(MountType.VOLUME, "files", "/files", options=tuple(options.items())),)}


PLACES: list[Callable[[str], dict[str, Any]]] = [
    lambda value: {"command": ("redis-server", value)},
    lambda value: {"command": (f"redis-server {value}",)},
    lambda value: {"entrypoint": ("login",), "command": (value,)},
    lambda value: {"entrypoint": (f"/bin/login {value}",)},
    lambda value: {"environment": (("NAME", value),)},
    lambda value: {"post_start": (Hook((f"mysql {value}",)),)},
    lambda value: {"pre_stop": (Hook(("mysql",), environment=(("NAME", value),)),)},
    lambda value: {"healthcheck": Healthcheck(("CMD-SHELL", f"redis-cli {value}"))},
    lambda value: {"log_options": (("token", value),)},
    lambda value: volume(o=f"addr=10.0.0.1,{value}"),
    lambda value: volume(sshcmd=value),
    lambda value: volume(device=f"bob:{value}@server:/files"),
]
SETTINGS = ["{}", "-p{}", "--password={}", "-a {} ping", "postgres://bob:{}@db/shop", "user=bob%{}"]
QUOTINGS: list[Callable[[str], str]] = [str, repr, ascii, lambda text: json.dumps(text, ensure_ascii=False)]
passwords = st.text("QXZ790" * 3 + "Ж!$#*+-_=:@/,; \t\n\"'\\%", min_size=4, max_size=30)


@given(
    passwords.map(lambda text: f"Q{text}Z"),
    st.sampled_from(PLACES),
    st.sampled_from(SETTINGS),
    st.sampled_from(QUOTINGS),
    st.integers(0, 120),
    st.integers(0, 120),
)
def test_no_part_of_a_password_is_left_wherever_it_is_set_and_however_it_is_quoted_and_cut(
    password: str,
    place: Callable[[str], dict[str, Any]],
    setting: str,
    quoted: Callable[[str], str],
    before: int,
    after: int,
) -> None:
    value = setting.format(password)
    error = f"{'cannot ' * before}use {quoted(value)}:{' the' * after} cause"
    shown = shorten_error(error, Confidential.of_service(Service("web", "web", **place(value))))
    assert not re.search("[QXZ790Ж]{4}", shown)
    assert password not in shown
    assert shown.endswith(" cause")


@given(st.text(st.characters(exclude_categories=["Cs"]), min_size=4), st.sampled_from([repr, ascii]))
def test_a_value_is_removed_whole_if_its_characters_are_escaped(value: str, quoted: Callable[[str], str]) -> None:
    error = f"invalid: {quoted(f'<{value}>')}"
    assert Confidential((f"<{value}>",)).removed_from(error) in ("invalid: '***'", 'invalid: "***"')


@pytest.mark.parametrize(
    ("error", "shown"),
    [
        ("mount :/a:/b, data: addr=10.0.0.1,pass=a,,b: c,rw: no such device", "addr=10.0.0.1,***,rw: no such device"),
        ('parse "tcp://bob:a@b@logs:1": invalid port', '"tcp://***@logs:1": invalid port'),
    ],
)
def test_mount_options_and_credentials_in_urls_are_removed_without_knowing_the_service(error: str, shown: str) -> None:
    assert shorten_error(error).endswith(shown)


@pytest.mark.parametrize(
    "error",
    [
        "open /srv/data/file: no such file or directory",
        "Bind for 0.0.0.0:8080 failed: port is already allocated",
        "exec /usr/local/bin/start: exec format error",
        "mount :/export:/srv/data, data: addr=10.0.0.1,nfsvers=4: connection refused",
    ],
)
def test_the_cause_stays_readable_if_the_settings_have_the_same_words(error: str) -> None:
    service = Service(
        "web",
        "web",
        command=("/usr/local/bin/start", "echo no such directory; exec server --port 8080"),
        environment=(("DATA", "/srv/data"), ("PATH", "/usr/local/bin"), ("DEBUG", "no"), ("SERVER", "10.0.0.1")),
        ports=(Port(80, host=8080),),
        mounts=(
            Mount(MountType.BIND, "/srv/data", "/data"),
            *volume(type="nfs", device=":/export", o="addr=10.0.0.1,nfsvers=4")["mounts"],
        ),
    )
    assert shorten_error(error, Confidential.of_service(service)) == error


def test_a_process_whose_command_is_one_word_names_only_the_program() -> None:
    with pytest.raises(StartRefused, match=r"cannot find the program 'mysql \*\*\*' on"):
        program_of(Service("web", runtime=RuntimeName.PROCESS, command=(f"mysql -p{PASSWORD}",)))


REFUSED = [
    (volume(type="none", device="/missing", o=f"user=bob%{PASSWORD},password=a,,{PASSWORD}"), "no such device"),
    (volume(type="none", device=f"https://bob:{PASSWORD}@127.0.0.1/a"), "no such device"),
    ({"entrypoint": (f"/bin/redis --requirepass {PASSWORD}",)}, "no program '/bin/redis ***'"),
    ({"entrypoint": (f'redis "\t{PASSWORD}"',)}, "no program 'redis ***'"),
    ({"entrypoint": (f"PGPASSWORD={PASSWORD}", "psql")}, "no program '***'"),
    ({"environment": (("NAME", f"{PASSWORD}\0"),)}, "NAME"),
    ({"post_start": (Hook((f"mysql -p{PASSWORD}",)),)}, "post_start failed: the image has no program 'mysql ***'"),
    ({"log_driver": "syslog", "log_options": (("syslog-address", f"tcp://u:{PASSWORD}/@127.0.0.1"),)}, "invalid port"),
]


@pytest.mark.engine
async def test_docker_quotes_passwords_and_the_runtime_does_not(engine: Engine) -> None:
    bench = bench_on(engine)
    runtime, request = bench.open(), bench.request(bench.shell("sleep 100"))
    try:
        for number, (settings, cause) in enumerate(REFUSED):
            service = replace(request.service, **settings)
            with pytest.raises(StartRefused) as refused:
                await runtime.start(replace(request, application=f"{request.application}{number}", service=service))
            assert (cause in str(refused.value), PASSWORD in str(refused.value)) == (True, False), refused.value

        check = Healthcheck(("CMD", f"redis-cli -a {PASSWORD} ping"), interval_s=0.1, retries=1)
        container = await runtime.start(replace(request, service=replace(request.service, healthcheck=check)))
        async with asyncio.timeout(30):
            while container.health is not Health.UNHEALTHY:
                await asyncio.sleep(0.1)
                (container,) = (each for each in await runtime.containers(None) if each.id == container.id)
        assert '"redis-cli ***": executable file not found' in container.reason
    finally:
        await bench.clean()


@pytest.mark.parametrize(
    ("option", "address", "error"),
    [
        ("syslog-address", "tcp://127.0.0.1:5140", "dial tcp 127.0.0.1:5140: connect: connection refused"),
        ("fluentd-address", "logs.internal:24224", "dial tcp: lookup logs.internal: no such host"),
        ("gelf-address", "udp://[fd00::1]:12201", "cannot connect to udp://[fd00::1]:12201"),
        ("loki-url", f"https://bob:{PASSWORD}@loki.internal:3100/push", "dial tcp loki.internal:3100: i/o timeout"),
    ],
)
def test_the_address_of_a_log_server_stays(option: str, address: str, error: str) -> None:
    service = Service("web", "web", log_options=((option, address), ("token", PASSWORD)))
    assert shorten_error(f"{error} ({PASSWORD})", Confidential.of_service(service)) == f"{error} (***)"


@pytest.mark.parametrize(
    ("values", "password"),
    [
        (("postgres://bob:4711/a@db",), "4711"),
        (("http://db/login?password=a@rest.of.it",), "rest.of.it"),
        (("http://db.example.com", "example"), "example"),
        (("postgres://postgres/shop", "postgres"), "postgres"),
        (("curl -u john.doe:4711",), "4711"),
    ],
)
def test_a_password_that_resembles_an_address_is_removed(values: tuple[str, ...], password: str) -> None:
    assert Confidential(values).removed_from(f"invalid '{password}'") == "invalid '***'"
