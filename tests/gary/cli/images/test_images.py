"""Tests of how the CLI builds images, reads registry credentials and waits for image copies. Docker is faked."""

from __future__ import annotations

import base64
import contextlib
import itertools
import json
from pathlib import Path

import pytest

from gary.cli.connection.client import Client
from gary.cli.deploy.deploy_wait import DeployWatch, Progress
from gary.cli.exit_codes import BadInput, NotConverged
from gary.cli.images import build_contexts, build_plans, build_platforms, building
from gary.cli.images.build_batches import batches
from gary.cli.images.copies_wait import wait_for_copies
from gary.cli.images.docker import Docker
from gary.cli.images.registry_credentials import DEFAULT_REGISTRY, read_credentials
from gary.compose import Application
from gary.docker_client.api_versions import NEWEST_TESTED
from gary.model.errors import CommandError
from tests.gary.agent_double import AgentDouble, PreparedCommands
from tests.gary.cli.nodes.samples import a_node
from tests.gary.cli.support import DEPLOYED, WHOLE, a_service, a_slot, a_status, gary, some_content
from tests.gary.compose.test_builds import application


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A directory with a Dockerfile, which is also the only ``PATH`` entry and Docker's configuration directory."""
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    (tmp_path / "Dockerfile").write_text("FROM scratch\n")
    return tmp_path


def program(path: Path, script: str) -> None:
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)


@pytest.mark.parametrize(("build_flag", "built"), [(None, "abcf"), (True, "abcdef"), (False, "")])
def test_build_flags_take_precedence_over_the_pull_policy(build_flag: bool | None, built: str) -> None:
    found = application("""a: {build: .}, b: {build: ., pull_policy: build}, c: {build: ., pull_policy: missing},
        d: {build: ., pull_policy: never}, e: {build: ., image: e, pull_policy: always},
        f: {build: ., pull_policy: always}""")
    assert (
        "".join(build.service for build in build_plans.due(found, {"shop-a", "shop-b", "shop-d"}, asked=build_flag))
        == built
    )


def test_two_services_share_an_image_name_only_if_their_builds_are_equal() -> None:
    assert build_plans.due(application("a: {build: ., image: x}, b: {build: {context: .}, image: x}"), (), asked=None)
    with pytest.raises(BadInput):
        build_plans.due(application("a: {build: a, image: x}, b: {build: b, image: x}"), (), asked=None)


@pytest.mark.parametrize(
    ("service", "wanted"),
    [
        ("build: .", ["linux/amd64", "linux/arm64"]),
        ("build: ., platform: linux/arm64", ["linux/arm64"]),
        ("build: {platforms: [amd64, s390x]}", ["linux/amd64"]),
        ("build: ., deploy: {placement: {constraints: [node.hostname == arm64]}}", ["linux/arm64"]),
    ],
)
def test_an_image_is_built_for_the_platforms_of_eligible_nodes(service: str, wanted: list[str]) -> None:
    states = {"amd64": "alive", "arm64": "alive", "s390x": "dead"}
    nodes = [a_node(name, platform=f"linux/{name}", status=status) for name, status in states.items()]
    found = application(f"web: {{{service}}}")
    assert build_platforms.platforms(found.builds[0], found.spec, nodes) == wanted


def test_the_build_context_limit_counts_only_files_that_are_not_ignored(
    home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(build_contexts.LIMIT_VARIABLE, "1k")
    (home / "data/deep").mkdir(parents=True)
    (home / "data/deep/big.db").write_bytes(bytes(2048))
    builds = application("web: {build: .}", home).builds
    for enough in ("data", "/data/", "**/*.db", "d?t[a-c]/**", "*\n!Dockerfile", "!data\ndata"):
        (home / ".dockerignore").write_text(enough)
        build_contexts.check(builds)
    for too_little in ("# data", "*.db", "dat", "data\n!data/deep/big.db"):
        (home / ".dockerignore").write_text(too_little)
        with pytest.raises(BadInput) as raised:
            build_contexts.check(builds)
        assert "larger than 1 KiB; data takes at least 2 KiB" in raised.value.problems[0]
    (home / "Dockerfile.dockerignore").write_text("data")
    build_contexts.check(builds)


@pytest.mark.parametrize(
    ("build", "docker", "exit_code", "message"),
    [
        (".", "", 1, "the docker command is not installed"),
        (".", "echo it is off >&2; exit 1", 1, "Docker is not available: it is off"),
        ("{ssh: [default]}", "exit 1", 2, "uses ssh, which requires docker buildx"),
        ("{dockerfile: Other}", "", 2, "Other does not exist"),
        ("Dockerfile", "", 2, "is not a directory"),
    ],
)
def test_nothing_is_deployed_if_an_image_cannot_be_built(
    agent: AgentDouble, commands: PreparedCommands, home: Path, build: str, docker: str, exit_code: int, message: str
) -> None:
    if docker:
        program(home / "docker", docker)
    (home / "app.yaml").write_text(f"name: shop\nservices:\n  web:\n    build: {build}\n")
    result = gary(agent, "deploy", home / "app.yaml")
    assert (result.exit_code, message in result.stderr) == (exit_code, True), result.stderr
    assert "deploy" not in dict(commands.asked)


@pytest.mark.parametrize(("exit_code", "is_verbose", "lines"), [(0, False, 0), (1, False, 100), (0, True, 100)])
def test_the_build_log_appears_in_full_only_if_the_build_fails_or_on_request(
    home: Path, capsys: pytest.CaptureFixture[str], exit_code: int, is_verbose: bool, lines: int
) -> None:
    inspected = json.dumps([{"Id": "0" * 64, "Os": "linux", "Architecture": "amd64"}])
    builds = f'[ $2 = version ] && exit; i=0; while [ $((i += 1)) -le 100 ]; do echo "#1 $i"; done; exit {exit_code}'
    program(home / "docker", f"case $1 in version) echo linux/amd64;; image) echo '{inspected}';; *) {builds};; esac")
    found = application("web: {build: .}", home)
    with pytest.raises(CommandError) if exit_code else contextlib.nullcontext():
        building.build_all({found.builds[0]: []}, found.spec, Docker(), is_verbose=is_verbose)
    assert capsys.readouterr().err.splitlines()[1:] == [f"  #1 {number + 1}" for number in range(lines)]


def built_together(services: str, *, has_buildx: bool = True, **dockerfiles: str) -> str:
    """Return the batches, such as ``a=b c | d``. A Dockerfile that is not given has a base of its own."""
    found = application(services)
    texts = {build: dockerfiles.get(build.service, f"FROM on{build.context[6:]}") for build in found.builds}
    planned = batches(texts, {each.name: each.image for each in found.spec.services}, has_buildx=has_buildx)
    return " | ".join(" ".join("=".join(each.service for each in equal) for equal in batch) for batch in planned)


@pytest.mark.parametrize(
    ("second", "expected"),
    [
        ("{context: ., tags: [t]}", "a=b"),
        ("{context: ., dockerfile: Dockerfile}", "a=b"),
        ("{context: ., args: [A=1]}", "a b"),
        ("{context: ., target: t}", "a b"),
        ("{context: ., dockerfile: other}", "a b"),
        ("other", "a b"),
        ("{context: other, additional_contexts: {c: 'service:a'}}", "a | b"),
        ("{context: other, additional_contexts: {c: 'docker-image://shop-a'}}", "a | b"),
    ],
)
def test_only_builds_with_the_same_inputs_are_equal(second: str, expected: str) -> None:
    assert built_together(f"a: {{build: .}}, b: {{build: {second}}}") == expected


@pytest.mark.parametrize(
    ("dockerfile", "expected"),
    [
        ("FROM python:${VERSION:-3}-slim\nCOPY shop-a /", "a b"),
        ("FROM shop-a", "a | b"),
        ("from --platform=$P \\\n  # why\n  docker.io/library/shop-a:latest AS x", "a | b"),
        ("FROM ${REGISTRY:-x/y}/base:$TAG", "a | b"),
        ("FROM x\nCOPY --from=shop-a /a /a", "a | b"),
        ("FROM x\nRUN --mount=from=shop-a,target=/a true", "a | b"),
        ("ARG BASE\nFROM $BASE", "a | b"),
        ("", "a | b"),
    ],
)
def test_a_build_waits_for_an_image_that_its_dockerfile_may_name(dockerfile: str, expected: str) -> None:
    assert built_together("a: {build: {context: a, tags: ['r/base:1']}}, b: {build: b}", b=dockerfile) == expected


def test_the_classic_builder_never_makes_a_common_step_twice() -> None:
    services, bases = "a: {build: a}, b: {build: b}, c: {build: c}", {"a": "FROM x:1", "b": "FROM x:1"}
    assert built_together(services, has_buildx=False, **bases) == "a c | b"
    assert built_together(services, has_buildx=True, **bases) == "a b c"


def docker_that_builds(home: Path, script: str) -> Application:
    """Install a Docker whose builds run ``script`` with their ``$context``, and return two equal builds and another."""
    inspected = json.dumps([{"Id": "0" * 64, "Os": "linux", "Architecture": "amd64"}])
    builds = f'[ $2 = version ] && exit; PATH=/usr/bin:/bin; cd {home}; echo "$@" >> log; for context; do :; done'
    cases = f"version) echo linux/amd64;; image) echo '{inspected}';; *) {builds}; {script};;"
    program(home / "docker", f"case $1 in {cases} esac")
    (home / "other").mkdir()
    (home / "other/Dockerfile").write_text("FROM other\n")
    return application("a: {build: .}, b: {build: {context: ., tags: [t]}}, c: {build: other}", home)


@pytest.mark.timeout(30)
def test_equal_builds_run_once_and_beside_a_different_one(home: Path) -> None:
    found = docker_that_builds(home, "until [ $(wc -l < log) -ge 2 ]; do sleep 0.01; done")
    built = building.build_all(dict.fromkeys(found.builds, ()), found.spec, Docker())
    assert {image: len(variants) for image, variants in built.items()} == {"shop-a": 1, "shop-b": 1, "shop-c": 1}
    tags = [[word[6:] for word in line.split() if "--tag=" in word] for line in (home / "log").read_text().splitlines()]
    assert sorted(tags) == [["shop-a", "shop-b", "t"], ["shop-c"]]


@pytest.mark.timeout(30)
def test_a_failed_build_ends_the_others_and_only_its_log_appears(
    home: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    script = 'echo "in ${context##*/}"; [ "${context##*/}" = other ] && exit 1; exec sleep 60'
    found = docker_that_builds(home, script)
    with pytest.raises(CommandError, match="the build of c failed"):
        building.build_all(dict.fromkeys(found.builds, ()), found.spec, Docker())
    assert [line for line in capsys.readouterr().err.splitlines() if " in " in line] == ["  in other"]


def test_an_image_built_for_the_wrong_platform_is_an_error(home: Path) -> None:
    inspected = json.dumps([{"Id": "0" * 64, "Os": "linux", "Architecture": "amd64"}])
    program(home / "docker", f"case $1 in version) echo linux/amd64;; image) echo '{inspected}';; esac")
    found = application("web: {build: .}", home)
    with pytest.raises(CommandError, match="was built for linux/amd64 instead of linux/arm64"):
        building.build_all({found.builds[0]: ["linux/arm64"]}, found.spec, Docker())


def test_a_build_is_rejected_if_its_tag_now_refers_to_another_image(home: Path) -> None:
    inspected = json.dumps([{"Id": "0" * 64, "Os": "linux", "Architecture": "amd64"}])
    builds = 'for word; do case $word in --iidfile=*) echo sha256:1 > "${word#*=}";; esac; done'
    program(home / "docker", f"case $1 in version) echo linux/amd64;; image) echo '{inspected}';; *) {builds};; esac")
    found = application("web: {build: .}", home)
    with pytest.raises(CommandError, match="does not refer to the image that was just built"):
        building.build_all({found.builds[0]: []}, found.spec, Docker())


def test_a_newer_docker_is_queried_with_the_newest_tested_api_version(home: Path) -> None:
    inspected = json.dumps([{"Id": "0" * 64, "Os": "linux", "Architecture": "amd64"}])
    answer = f"[ $DOCKER_API_VERSION = {NEWEST_TESTED} ] && echo '{inspected}'"
    program(home / "docker", f"case $1 in version) echo 1.99 1.44;; image) {answer};; esac")
    assert Docker().look("web")


def test_local_images_are_inspected_with_the_command_if_it_cannot_connect_gary_to_the_engine(home: Path) -> None:
    inspected = json.dumps([{"Id": "0" * 64, "Os": "linux", "Architecture": "amd64"}])
    program(home / "docker", f"case $1 in image) echo '{inspected}';; *) echo unknown command; exit 1;; esac")
    assert list(Docker().local_images(["web"])) == ["web"]


def test_local_images_are_ignored_if_the_engine_hangs(
    home: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("gary.cli.images.docker.ANSWER_TIMEOUT_S", 0.2)
    program(home / "docker", "while read -r line; do :; done")
    assert Docker().local_images(["web"]) == {}
    assert "did not respond within 0.2 s" in capsys.readouterr().err


def test_each_image_gets_the_credentials_of_its_own_registry(home: Path) -> None:
    auth = {"auth": base64.b64encode(b"me:a:b").decode()}
    auths = {DEFAULT_REGISTRY: auth, "https://a.test:5000/v2/": {"identitytoken": "t"}, "unused.test": auth}
    (home / "config.json").write_text(json.dumps({"auths": auths}))
    assert {
        name: credentials.fields
        for name, credentials in read_credentials(["me/x:1.2", "a.test:5000/x", "a.test/x"]).items()
    } == {
        "me/x:1.2": {"username": "me", "password": "a:b", "serveraddress": DEFAULT_REGISTRY},
        "a.test:5000/x": {"identitytoken": "t", "serveraddress": "a.test:5000"},
    }


def test_a_registry_credential_helper_takes_precedence_over_the_default_store(
    home: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    program(home / "docker-credential-store", """read at; printf '{"Username": "me", "Secret": "%s"}' $at""")
    program(home / "docker-credential-own", """echo '{"Username": "<token>", "Secret": "t"}'""")
    program(home / "docker-credential-empty", "echo credentials not found in native keychain; exit 1")
    helpers = {"b.test": "own", "c.test": "empty"}
    (home / "config.json").write_text(json.dumps({"credsStore": "store", "credHelpers": helpers}))
    assert [credentials.fields for credentials in read_credentials(["a.test/x", "b.test/x", "c.test/x"]).values()] == [
        {"username": "me", "password": "a.test", "serveraddress": "a.test"},
        {"identitytoken": "t", "serveraddress": "b.test"},
    ]
    assert not capsys.readouterr().err


@pytest.mark.parametrize("config", ["{", "[]", '{"credsStore": "absent"}', '{"auths": {"a.test": {"auth": "?"}}}'])
def test_unreadable_credentials_cause_a_warning(home: Path, capsys: pytest.CaptureFixture[str], config: str) -> None:
    (home / "config.json").write_text(config)
    assert not read_credentials(["a.test/x"])
    assert "cannot get the credentials for registry a.test" in capsys.readouterr().err


def held_by(*names: str, reason: str = "") -> dict[str, object]:
    return WHOLE | {"images": [some_content("nginx", names, reason=reason)]}


def test_status_shows_the_image_id_on_each_member(agent: AgentDouble, commands: PreparedCommands) -> None:
    pin = {"digest": "", "variants": [{"platform": "linux/amd64", "id": "sha256:" + "0" * 64}]}
    ids = {name: {"linux/amd64": "sha256:" + digit * 64} for name, digit in {"a": "1", "b": "2", "c": "2"}.items()}
    image = some_content("nginx", ["a", "b", "c", "older"], engine_ids=ids)
    commands.answers = {"status": WHOLE | {"services": [a_service(pin=pin)], "images": [image]}}
    rows = [
        line.split() for line in gary(agent, "status", "shop", "-v").stdout.splitlines() if line.startswith("nginx")
    ]
    assert [(row[1], row[4:]) for row in rows] == [("1" * 12, ["a"]), ("2" * 12, ["b,", "c"]), ("0" * 12, ["older"])]


def test_waiting_for_image_copies_continues_during_transfers_and_stops_on_a_lasting_error(
    agent: AgentDouble, commands: PreparedCommands, operator_key: Path
) -> None:
    def wait(*statuses: object) -> None:
        commands.answers = {"status": list(statuses)}
        client, clock = Client(agent.socket_path, operator_key), itertools.count().__next__
        wait_for_copies(client, DEPLOYED, 1000, clock=clock, sleep=lambda _: None)

    wait(WHOLE | {"generation": 0}, *[held_by("a")] * 20, held_by("a", "b"))
    assert len(commands.given) == 22
    with pytest.raises(NotConverged, match=r"after \d\d s.\n  image nginx: 1 of 2 copies: b: the disk is full"):
        wait(held_by("a", reason="b: the disk is full"))


def test_a_deploy_waits_for_a_late_pin_and_its_copies_but_not_for_ever(
    agent: AgentDouble, commands: PreparedCommands, operator_key: Path
) -> None:
    def polls(*statuses: object) -> int:
        commands.answers, before = {"status": list(statuses)}, len(commands.given)
        client, clock = Client(agent.socket_path, operator_key), itertools.count(step=0.1).__next__
        wait_for_copies(client, DEPLOYED, 1000, awaits_pin=True, clock=clock, sleep=lambda _: None)
        return len(commands.given) - before

    pinned = {"generation": DEPLOYED["generation"] + 1}
    assert polls(WHOLE, WHOLE, held_by("a") | pinned, held_by("a", "b") | pinned) == 4
    assert polls(*[WHOLE] * 100) < 40


@pytest.mark.parametrize("content", ["image nginx", "path site"])
def test_an_update_that_waits_for_its_image_is_not_stuck(content: str) -> None:
    reason = f"the update is waiting for the {content}"
    slot = a_slot("web/1", "healthy", current=False, reason=reason, reason_code="waiting_for_content")
    watch = DeployWatch(1, 300, 0)
    assert {watch.judge(a_status("updating", slot), now) for now in (0, 100)} == {Progress.GOING_ON}


@pytest.mark.long
def test_deploy_fails_if_a_converged_application_has_too_few_image_copies(
    agent: AgentDouble, commands: PreparedCommands, compose_file: Path
) -> None:
    deployed = DEPLOYED | {"images": [{"name": "nginx", "origin": "local"}]}
    commands.answers = {"deploy": deployed, "status": held_by("a", reason="b: the disk is full")}
    for flags in ((), ("-d",)):
        result = gary(agent, "deploy", compose_file, "--timeout", "0", *flags)
        assert (result.exit_code, "b: the disk is full" in result.stderr) == (1, True)
    assert "1 of 2 copies: b: the disk is full" in gary(agent, "status", "shop").stdout
