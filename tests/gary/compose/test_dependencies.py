"""Tests of ``depends_on``, and of Swarm's ``node.role`` constraints."""

from __future__ import annotations

from gary.compose import load
from gary.spec import Condition, Dependency, RestartCondition, fingerprint
from tests.gary.compose.test_errors import HERE, errors_of

FILE = """
services:
  db: {image: "db:${DB:-1}"}
  debug: {image: x, profiles: [debug]}
  migrate: {image: x, depends_on: [db]}
  web:
    image: x
    depends_on:
      db: {condition: service_healthy, restart: true}
      debug: {condition: service_started, required: false}
      migrate: {condition: service_completed_successfully}
"""


def test_both_syntaxes_are_read_and_a_service_that_must_complete_is_not_restarted() -> None:
    db, migrate, web = load(HERE, {}, text=FILE).services
    assert migrate.depends_on == (Dependency("db"),)
    assert set(web.depends_on) == {Dependency("db", Condition.HEALTHY), Dependency("migrate", Condition.COMPLETED)}
    assert db.restart.condition is RestartCondition.ON_FAILURE
    assert migrate.restart.condition is RestartCondition.NONE


def test_an_update_replaces_only_the_dependents_with_restart_true() -> None:
    pairs = zip(load(HERE, {}, text=FILE).services, load(HERE, {"DB": "2"}, text=FILE).services, strict=True)
    assert [old.name for old, new in pairs if fingerprint(old) != fingerprint(new)] == ["db", "web"]


def test_dependencies_that_can_never_be_met_are_rejected_at_each_of_their_lines() -> None:
    errors = errors_of("""
services:
  a: {image: x, depends_on: [b]}
  b: {image: x, network_mode: "service:a", restart: always}
  c: {image: x, depends_on: {b: {condition: service_completed_successfully}}}
  d: {image: x, depends_on: [e]}
  e: {image: x, profiles: [debug]}
""")
    assert [(error.line, error.reason) for error in errors] == [
        (3, "dependency cycle: a -> b -> a"),
        (4, "dependency cycle: a -> b -> a"),
        (5, "waits for b to complete, but that service is always restarted"),
        (6, "depends on service 'e', whose profiles are not active"),
    ]


def test_role_constraints_are_ignored_with_one_warning() -> None:
    text = """
services:
  a: {image: x, deploy: {placement: {constraints: [node.role == manager, node.hostname == one]}}}
  b: {image: x, deploy: {placement: {constraints: [node.role!=manager]}}}
"""
    warnings = []
    spec = load(HERE, {}, text=text, warn=warnings.append)
    assert [[constraint.attribute for constraint in service.constraints] for service in spec.services] == [
        ["node.hostname"],
        [],
    ]
    assert [(warning.line, "node.role" in warning.reason) for warning in warnings] == [(3, True)]
