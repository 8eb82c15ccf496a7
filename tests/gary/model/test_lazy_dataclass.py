"""The standard ``dataclass`` is the oracle: a class must behave the same with either decorator."""

from __future__ import annotations

import copy
import dataclasses
import inspect
import pickle
import types
from collections.abc import Callable
from dataclasses import KW_ONLY, FrozenInstanceError, InitVar, field
from pathlib import Path
from typing import Any, ClassVar

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from gary.model.lazy_dataclass import dataclass
from simulations.compilation import MODULES

REPOSITORY = Path(__file__).parents[3]
FIELDS = st.dictionaries(
    st.sampled_from(["a", "b", "c", "self", "other", "hash", "object"]),
    st.tuples(
        st.sampled_from([{}, {"default": 1}, {"default_factory": tuple}, {"default": 1, "init": False}]),
        st.fixed_dictionaries({}, optional=dict.fromkeys(("repr", "compare", "hash", "kw_only"), st.booleans())),
    ).map(lambda parts: parts[0] | parts[1]),
    max_size=4,
).map(lambda found: dict(sorted(found.items(), key=lambda item: any("default" in key for key in item[1]))))
OPTIONS = st.fixed_dictionaries({"frozen": st.booleans(), "slots": st.booleans()}, optional={"order": st.just(True)})
ARGUMENTS = st.lists(st.integers(0, 1), max_size=4)


def outcome(action: Callable[[], object]) -> object:
    try:
        return action()
    except (TypeError, AttributeError) as error:
        return type(error), str(error)


def behaviour(decorator: Any, given_fields: dict[str, Any], options: dict[str, bool], *calls: list[int]) -> object:
    namespace = {name: field(**settings) for name, settings in given_fields.items()}
    cls = decorator(**options)(type("Sample", (), {**namespace, "__annotations__": dict.fromkeys(namespace, int)}))
    names = [name for name, settings in given_fields.items() if settings.get("init", True)]
    one, other = (cls(**dict(zip(names, call + [0] * len(names), strict=False))) for call in calls)
    actions = [
        lambda: repr(cls(*calls[0])),
        lambda: [(each.name, each.kind) for each in inspect.signature(cls).parameters.values()],
        lambda: (cls.__match_args__, repr(cls.__dataclass_params__), hasattr(one, "__dict__")),
        lambda: (one == other, one != other, one == calls[0]),
        lambda: one < other,
        lambda: hash(one),
        lambda: repr(copy.deepcopy(one)),
        lambda: repr(dataclasses.replace(one, **dict.fromkeys(names[:1], 7))),
        *(lambda name=name: (setattr(one, name, 5), repr(one), delattr(one, name)) for name in names[:1]),
    ]
    return [outcome(action) for action in actions]


@given(FIELDS, OPTIONS, ARGUMENTS, ARGUMENTS)
@example({"a": {"repr": False}, "b": {"compare": False}}, {"frozen": True, "slots": True}, [0, 0], [0, 1])
@example({"a": {"hash": False}, "b": {"default_factory": tuple}}, {"frozen": True, "slots": False}, [0], [1])
def test_a_class_behaves_as_with_the_standard_decorator(
    given_fields: dict[str, Any], options: dict[str, bool], one: list[int], other: list[int]
) -> None:
    expected = behaviour(dataclasses.dataclass, given_fields, options, one, other)
    assert behaviour(dataclass, given_fields, options, one, other) == expected


@dataclass(frozen=True, slots=True)
class Login:
    LIMIT: ClassVar[int] = 3
    name: str
    _: KW_ONLY
    groups: list[object] = field(default_factory=list)


def test_a_method_is_compiled_on_its_first_use_and_then_costs_nothing_more() -> None:
    @dataclass(frozen=True)
    class Point:
        x: int

    def compiled() -> set[str]:
        functions = {name: each for name, each in vars(Point).items() if isinstance(each, types.FunctionType)}
        return {name for name, each in functions.items() if each.__code__.co_filename == "<string>"}

    assert compiled() == set()
    assert Point(1) != Point(2)
    assert compiled() == {"__init__", "__eq__"}


def test_a_frozen_value_survives_pickling() -> None:
    assert pickle.loads(pickle.dumps(Login("ann", groups=["admin"]))) == Login("ann", groups=["admin"])


def test_a_value_that_contains_itself_can_be_printed() -> None:
    login = Login("ann")
    login.groups.append(login)
    assert repr(login) == "Login(name='ann', groups=[...])"


@pytest.mark.parametrize("decorator", [dataclass, dataclasses.dataclass])
def test_either_decorator_can_extend_a_frozen_class(decorator: Any) -> None:
    @decorator(frozen=True)
    class Admin(Login):
        level: int = 0

    assert dataclasses.astuple(Admin("ann", 2)) == ("ann", [], 2)
    with pytest.raises(FrozenInstanceError):
        Admin("ann").name = "bob"


def test_a_subclass_that_is_used_first_leaves_the_methods_to_its_base() -> None:
    @dataclass
    class Base:
        x: int

    class Doubled(Base):
        def __init__(self, x: int) -> None:
            super().__init__(2 * x)

    assert (Doubled(1).x, Doubled(2).x, Base(1).x) == (2, 4, 1)


def test_a_class_keeps_its_own_methods() -> None:
    @dataclass
    class Hidden:
        x: int

        def __repr__(self) -> str:
            return "hidden"

    @dataclass
    class Scaled:
        x: int
        factor: InitVar[int]

        def __post_init__(self, factor: int) -> None:
            self.x *= factor

    assert (repr(Hidden(1)), Scaled(2, 3).x) == ("hidden", 6)


def test_gary_uses_it_except_in_the_modules_that_mypyc_compiles() -> None:
    """mypyc supports only the standard decorator."""
    sources = {file.relative_to(REPOSITORY).as_posix(): file.read_text() for file in REPOSITORY.glob("gary/**/*.py")}
    users = {name: "lazy_dataclass import" in text for name, text in sources.items() if "\n@dataclass" in text}
    assert [name for name, is_lazy in users.items() if is_lazy == (name in MODULES)] == []
