"""``gary deploy`` selects files, profiles and the project name as ``docker compose`` does."""

from __future__ import annotations

from pathlib import Path

import pytest

from gary.cli.deploy.compose_files import ComposeSelection
from gary.cli.options import split_replicas, split_slot, split_source
from gary.spec import Spec, from_json
from tests.gary.agent_double import AgentDouble, PreparedCommands
from tests.gary.cli.support import DEPLOYED, a_listing, a_summary, gary
from tests.gary.compose.judge import config, ours, theirs, write

FILES = {
    "compose.yaml": "services: {web: {image: x}, a: {image: x, profiles: [a]}, b: {image: x, profiles: [b]}}",
    "docker-compose.yml": "services: {old: {image: x}}",
    "compose.override.yaml": "services: {web: {user: over-$WHO}}",
    "more.yaml": "name: more\nservices: {web: {user: more-$WHO}}",
    ".env": "WHO=top",
    "vars": "WHO=vars\nCOMPOSE_FILE=compose.yaml:more.yaml",
    "below/.env": "WHO=below",
    "listed/.env": "COMPOSE_FILE=../compose.yaml:../more.yaml\nCOMPOSE_PROFILES=b",
}


@pytest.fixture(autouse=True)
def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, commands: PreparedCommands) -> None:
    write(tmp_path / "shop", FILES)
    monkeypatch.chdir(tmp_path / "shop")
    commands.answers = {"deploy": DEPLOYED, "status": {"slots": [], "services": []}}


def deployed(commands: PreparedCommands) -> list[Spec]:
    return [from_json(args["spec"]) for op, args in commands.given if op == "deploy" and not args["dry_run"]]


@pytest.mark.long
@pytest.mark.parametrize(
    ("directory", "flags", "variables"),
    [
        (".", "", {}),
        ("below", "", {}),
        ("listed", "", {}),
        ("below", "-f ../compose.yaml", {"COMPOSE_FILE": "none.yaml"}),
        (".", "-f compose.yaml -f more.yaml --profile a", {"COMPOSE_PROFILES": "b"}),
        (".", "--env-file vars --profile *", {"COMPOSE_PROJECT_NAME": "named"}),
        (".", "", {"COMPOSE_FILE": "compose.yaml,more.yaml", "COMPOSE_PATH_SEPARATOR": ","}),
    ],
)
def test_deploy_selects_the_same_files_and_profiles_as_compose(
    agent: AgentDouble, commands: PreparedCommands, directory: str, flags: str, variables: dict[str, str]
) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(directory)
        for name, value in variables.items():
            patch.setenv(name, value)
        result = gary(agent, "deploy", "-d", *flags.split())
        assert result.exit_code == 0, result.stderr
        assert ours(*deployed(commands)) == theirs(config(Path.cwd(), *flags.split(), environment=variables))


ENV_FILES = {
    "compose.yaml": (
        "include: [part/compose.yaml]\n"
        "services: {web: {image: x, environment: {WHO: $WHO, PASSWORD: '${PASSWORD-}'}}, a: {image: x, profiles: [a]}}"
    ),
    "part/compose.yaml": "services: {part: {image: x, environment: {WHO: $WHO, PASSWORD: '${PASSWORD-}'}}}",
    "part/.env": "WHO=part\nPASSWORD=part",
    ".env": "WHO=production\nPASSWORD=production\nCOMPOSE_PROFILES=a\nCOMPOSE_PROJECT_NAME=production",
    "staging": "WHO=staging",
    "later": "WHO=later-$WHO\nPASSWORD=of-$WHO\nCOMPOSE_PROJECT_NAME=later\nCOMPOSE_PROFILES=a",
    "below/.env": "WHO=below\nCOMPOSE_ENV_FILES=../staging",
}


@pytest.mark.long
@pytest.mark.parametrize(
    ("directory", "flags", "variables"),
    [
        (".", "--env-file staging", {}),
        (".", "-f compose.yaml --env-file staging --env-file later", {}),
        ("below", "--env-file ../staging", {}),
        ("listed", "--env-file ../staging", {}),
        (".", "", {"COMPOSE_ENV_FILES": "staging,later,"}),
        (".", "--env-file staging", {"COMPOSE_ENV_FILES": "later", "COMPOSE_DISABLE_ENV_FILE": "1"}),
        (".", "", {"COMPOSE_DISABLE_ENV_FILE": "1", "WHO": "shell"}),
        ("below", "", {"COMPOSE_ENV_FILES": "", "COMPOSE_DISABLE_ENV_FILE": "false"}),
    ],
)
def test_deploy_reads_the_same_env_files_as_compose(
    agent: AgentDouble, commands: PreparedCommands, directory: str, flags: str, variables: dict[str, str]
) -> None:
    write(Path.cwd(), ENV_FILES)
    test_deploy_selects_the_same_files_and_profiles_as_compose(agent, commands, directory, flags, variables)


def test_an_unclear_value_of_compose_disable_env_file_deploys_nothing(
    agent: AgentDouble, commands: PreparedCommands, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COMPOSE_DISABLE_ENV_FILE", "yes")
    result = gary(agent, "deploy", "-d")
    assert (result.exit_code, "expected true or false" in result.stderr, commands.asked) == (2, True, [])


def test_standard_input_overrides_a_file_and_can_be_given_only_once(
    agent: AgentDouble, commands: PreparedCommands
) -> None:
    gary(agent, "deploy", "-d", "compose.yaml", "-f", "-", text="services: {web: {user: piped}}")
    assert deployed(commands)[0].services[0].user == "piped"
    assert "only once" in gary(agent, "deploy", "-", "-f", "-").stderr


def test_without_a_compose_file_deploy_lists_the_names_it_looked_for(
    agent: AgentDouble, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir("/")
    result = gary(agent, "deploy")
    assert result.exit_code == 2
    assert "looked for compose.yaml, compose.yml" in result.stderr


@pytest.mark.long
def test_compose_project_name_does_not_duplicate_an_application_deployed_under_its_old_name(
    agent: AgentDouble, commands: PreparedCommands
) -> None:
    Path(".env").write_text("COMPOSE_PROJECT_NAME=named")
    commands.answers["ps"] = a_listing(a_summary("shop"))
    assert "--name shop to update it" in gary(agent, "deploy", "-d").stderr
    assert not deployed(commands)
    gary(agent, "deploy", "-d", "--name", "named")
    commands.answers["ps"] = a_listing(a_summary("shop"), a_summary("named"))
    gary(agent, "deploy", "-d")
    assert [spec.name for spec in deployed(commands)] == ["named", "named"]


def test_the_rollback_command_names_all_files_and_profiles() -> None:
    choice = ComposeSelection([Path("a"), Path("b")], [Path("e")], ["p"], None)
    assert choice.deploy_command({"--build": True}) == "gary deploy -f a -f b --env-file e --profile p --build"
    assert ComposeSelection([Path("./-fprod.yaml")], [], [], None).deploy_command({}) == "gary deploy ./-fprod.yaml"


def test_commands_accept_a_service_name_as_written_in_the_compose_file() -> None:
    assert split_source("shop/Shop.Api") == ("shop", "shop-api", None)
    assert split_slot("shop/Shop.Api/1") == ("shop", "shop-api/1")
    assert split_replicas(["Shop.Api=2"]) == {"shop-api": 2}


@pytest.mark.parametrize(
    ("service", "last"),
    [
        (f"command: '{' '.join(f'$V{n}' for n in range(3000))}'", "warning: 2900 more warnings are not shown"),
        (f"command: ${'V' * 300_000}", "VVV is not set; using an empty string"),
        (", ".join(f"key{n}: 1" for n in range(300)), "200 more errors are not shown"),
    ],
    ids=["variables", "name", "keys"],
)
def test_a_huge_file_gives_a_short_output(agent: AgentDouble, service: str, last: str) -> None:
    text = f"{{name: shop, services: {{web: {{image: x, {service}}}}}}}"
    output = gary(agent, "deploy", "-", "--detach", text=text).stderr
    assert (len(output) < 20_000, last in output) == (True, True)
