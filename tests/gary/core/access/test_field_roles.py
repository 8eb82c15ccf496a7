"""Every field of a spec declares the role that may set it."""

import typing
from dataclasses import dataclass, fields, is_dataclass

from gary.core.commands.access.field_roles import FIELD_ROLES, SETTING_ROLES, admin_values
from gary.model.roles import Role
from gary.spec import Hook, Service, Spec
from gary.spec.drills import Drill
from gary.spec.engine_settings import SETTINGS


def classes_in(hint):
    return [hint] if is_dataclass(hint) else [found for each in typing.get_args(hint) for found in classes_in(each)]


def test_each_field_that_a_deployer_can_reach_declares_a_role():
    reached = [Spec]
    for kind in reached:
        assert set(FIELD_ROLES.get(kind, ())) == {field.name for field in fields(kind)}, kind
        types = typing.get_type_hints(kind, localns={"Drill": Drill})
        hints = (types[name] for name, role in FIELD_ROLES[kind].items() if role is Role.DEPLOY)
        reached += {found for hint in hints for found in classes_in(hint)} - set(reached)
    assert (set(reached), set(SETTING_ROLES)) == (set(FIELD_ROLES), set(SETTINGS))


def test_a_nested_value_and_one_without_a_role_need_an_admin():
    @dataclass(frozen=True)
    class Later:
        option: int = 0

    service = Service("web", post_start=(Hook(("id",), privileged=True),), settings=(("cgroup_parent", "x"),))
    assert set(admin_values(Spec("shop", (service,)))) == {("privileged", True), ("cgroup_parent", "x")}
    assert (list(admin_values(Later())), list(admin_values(Later(1)))) == ([], [("option", 1)])
