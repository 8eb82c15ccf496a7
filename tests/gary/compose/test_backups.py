"""``x-gary.backup`` becomes part of the spec, and can name neither a program nor a file of the host."""

from __future__ import annotations

import json
from contextlib import nullcontext, suppress
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.compose import ComposeErrors, load
from gary.spec import BackupMethod, Retention, Spec, decode, encode, fingerprint
from gary.spec.codec import to_json
from gary.spec.repositories import repository, ssh_destination

S3 = "s3:https://s3.example.com:9000/bucket/shop"
HEALTHY = {"healthcheck": {"test": "true"}}


def parse(service: dict[str, Any] | None = None, **backup: Any) -> Spec:
    file = {
        "name": "shop",
        "x-gary": {"backup": {"repository": S3, "secret": "backup", **backup}},
        "secrets": {"backup": {"external": True}},
        "services": {"db": {"image": "db", **(service or {})}},
    }
    return load(None, {}, text=json.dumps(file))


def test_the_settings_survive_encoding_and_replace_no_container() -> None:
    method = {"x-gary": {"backup": {"dump": "pg_dump -U shop", "load": ["psql"]}}}
    spec = parse(HEALTHY | method, schedule="0  3 * * MON", keep={"daily": 7}, max_downtime="90s")
    assert spec.backup is not None
    assert (spec.backup.schedule, spec.backup.keep, spec.backup.max_downtime_s) == (
        "0 3 * * MON",
        Retention(daily=7),
        90,
    )
    assert spec.services[0].backup == BackupMethod(dump=("pg_dump", "-U", "shop"), load=("psql",))
    assert decode(encode(spec)) == spec
    assert fingerprint(spec.services[0]) == fingerprint(parse(HEALTHY).services[0])


@pytest.mark.parametrize("name", ["postgres", "mariadb", "mysql"])
def test_a_recipe_needs_no_health_check_and_is_stored_by_its_name(name: str) -> None:
    spec = parse({"x-gary": {"backup": {"dump": name}}})
    assert fingerprint(spec.services[0]) == fingerprint(parse().services[0])
    assert to_json(spec)["services"]["db"]["backup"] == {"recipe": name}
    assert decode(encode(spec)) == spec


@pytest.mark.parametrize(
    ("name", "service", "reason"),
    [
        ("mysql", {"environment": {"MYSQL_RANDOM_ROOT_PASSWORD": "no"}}, "hides that password"),
        ("mariadb", {"environment": {"MARIADB_ROOT_PASSWORD_HASH_FILE": "/hash"}}, "hides that password"),
        ("mariadb", {"environment": {"MARIADB_RANDOM_ROOT_PASSWORD": ""}}, ""),
        ("postgres", {"environment": {"MYSQL_RANDOM_ROOT_PASSWORD": "1", "PGHOST": "other"}}, ""),
        ("mysql", {"environment": {"MARIADB_RANDOM_ROOT_PASSWORD": "1"}}, ""),
        ("mysql", {"image": "mariadb:11"}, "another kind of database"),
        ("postgres", {"image": "postgres:18"}, ""),
        ("postgres", {"command": "postgres -c unix_socket_directories=''"}, "no socket file"),
        ("postgres", {"command": "postgres -c unix_socket_directories=/tmp"}, ""),
        ("postgres", {"volumes": ["/var/lib/postgresql/18/docker/pg_wal"]}, "needs an empty /var/lib/postgresql/18/"),
        ("postgres", {"volumes": ["/var/lib/postgresql/exports"]}, ""),
        ("postgres", {"volumes": ["/pg/exports"], "environment": {"PGDATA": "/pg/"}}, "needs an empty /pg,"),
        ("postgres", {"volumes": ["/var/lib/postgresql/data/pg"], "command": "-D /var/lib/postgresql/data/pg"}, ""),
        ("mysql", {"volumes": ["/var/lib/mysql/exports"]}, "needs an empty /var/lib/mysql,"),
        ("mysql", {"volumes": ["/var/lib/mysql-files", "/var/lib/mysql/exports"], "command": "--datadir=/db"}, ""),
    ],
)
def test_a_recipe_is_refused_where_it_cannot_work(name: str, service: dict[str, Any], reason: str) -> None:
    with pytest.raises(ComposeErrors, match=reason) if reason else nullcontext():
        parse({"x-gary": {"backup": {"dump": name}}, **service})


@pytest.mark.parametrize(
    "address",
    [
        *(
            "rclone:remote:path",
            "rest:http://user:hunter2@host/",
            "local:/srv",
            "backups",
            "/srv/../etc",
            "/etc/x",
            "/",
        ),
        *("sftp:-oProxyCommand=id:/x", "sftp:user@-oProxyCommand=id:/x", "sftp:host:/x", "sftp://-l@host/x"),
        *("sftp:user@host -F x:/y", "sftp://user:hunter2@host/x", "s3:https://key:hunter2@host/bucket", "s3:host"),
    ],
)
def test_other_repositories_are_refused_without_repeating_a_password(address: str) -> None:
    with pytest.raises(ComposeErrors, match="invalid repository") as raised:
        parse(repository=address)
    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize(
    ("service", "backup", "reason"),
    [
        ({}, {"schedule": "daily"}, "expected five cron fields"),
        ({}, {"schedule": "0 25 * * *"}, "bad hour"),
        ({}, {"schedule": "0 0 31 2 *"}, "invalid schedule"),
        ({}, {"secret": "hunter2"}, "undeclared secret"),
        ({}, {"keep": {"daily": 0}}, "keep.daily"),
        ({}, {"max_downtime": "0s"}, "at least 1s"),
        (HEALTHY | {"x-gary": {"backup": {"dump": "x"}}}, {}, "must both name a command"),
        (HEALTHY | {"x-gary": {"backup": {"dump": "x", "load": "y", "live": True}}}, {}, "cannot be combined"),
        ({"x-gary": {"backup": {"dump": "x", "load": "y"}}}, {}, "needs a health check"),
        ({"x-gary": {"backup": {"dump": "postgresql"}}}, {}, "one of postgres, mariadb, mysql"),
        ({"x-gary": {"backup": {"dump": "postgres", "load": "psql"}}}, {}, "has its own load command"),
        ({"x-gary": {"backup": {"dump": "postgres", "live": True}}}, {}, "cannot be combined"),
    ],
)
def test_invalid_settings_are_reported(service: dict[str, Any], backup: dict[str, Any], reason: str) -> None:
    with pytest.raises(ComposeErrors, match=reason) as raised:
        parse(service, **backup)
    assert "hunter2" not in str(raised.value)


def test_a_secret_has_literal_values_and_only_those_of_its_backend_are_used() -> None:
    secret = b"# keys\r\nexport RESTIC_PASSWORD=a$b #c\n"
    secret += b"SSH_PRIVATE_KEY=\"one\ntwo\"\n\nSSH_KNOWN_HOSTS='h k'\nAWS_ACCESS_KEY_ID=x"
    expected = (("RESTIC_PASSWORD", "a$b #c"), ("SSH_PRIVATE_KEY", "one\ntwo"), ("SSH_KNOWN_HOSTS", "h k"))
    assert repository("sftp:me@host:backups", secret).variables == expected
    assert ssh_destination("sftp:me@host:backups") == ("me", "host", 22)
    assert ssh_destination("sftp://me@[::1]:2222//srv") == ("me", "::1", 2222)
    assert ssh_destination("sftp:me@corp.example@host:backups") == ("me@corp.example", "host", 22)


@pytest.mark.parametrize(
    ("secret", "reason"),
    [
        (b"RESTIC_PASSWORD=hunter2", "needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"),
        (b"RESTIC_PASSWORD=x\nRESTIC_PASSWORD_COMMAND=hunter2", "line 2"),
        (b"hunter2=x", "line 1"),
        (b'RESTIC_PASSWORD="hunter2', "line 1"),
        (b"RESTIC_PASSWORD=hunter2\xff", "UTF-8"),
    ],
)
def test_an_invalid_secret_is_refused_without_repeating_it(secret: bytes, reason: str) -> None:
    with pytest.raises(ValueError, match=reason) as raised:
        repository(S3, secret)
    assert "hunter2" not in str(raised.value)


@given(st.lists(st.sampled_from(["RESTIC_PASSWORD", "PATH", "=", '"', "'", "\n", "#", " ", "x", "export "])))
def test_any_secret_gives_only_allowed_variables_or_an_error(words: list[str]) -> None:
    with suppress(ValueError):
        assert list(dict(repository("/srv/backups", "".join(words).encode()).variables)) == ["RESTIC_PASSWORD"]
