"""The shared methods of dataclasses, compared with those that Python generates."""

from dataclasses import FrozenInstanceError, dataclass, field

import pytest

from gary.system.dataclass_methods import share_methods


def examples(prepare):
    @dataclass(frozen=True)
    class Login:
        user: str
        password: str = field(repr=False)

    @dataclass(frozen=True, repr=False)
    class WithToken(Login):
        token: str

    @dataclass(frozen=True, slots=True)
    class Key:
        value: str

        def __repr__(self):
            return "Key(hidden)"

    @dataclass
    class Tree:
        children: list

    class Extended(Login):
        pass

    for kind in (Login, WithToken, Key, Tree):
        prepare(kind)
    tree = Tree([])
    tree.children.append(tree)
    return Login("a", "secret"), WithToken("a", "secret", "secret"), Key("secret"), tree, Extended("a", "secret")


def outcome(change, *arguments):
    try:
        return change(*arguments)
    except FrozenInstanceError as error:
        return str(error)


@pytest.mark.parametrize("number", range(5))
def test_a_dataclass_shows_and_guards_the_same_fields_as_before(number):
    def behaviour(instance):
        shown, names = repr(instance), ("value",) if hasattr(instance, "value") else ("user", "other")
        return shown, [(outcome(setattr, instance, name, 1), outcome(delattr, instance, name)) for name in names]

    shared = behaviour(examples(share_methods)[number])
    assert shared == behaviour(examples(lambda kind: None)[number])
    assert "secret" not in shared[0]


def test_two_dataclasses_have_one_copy_of_each_method():
    login, _, key, tree, _ = map(type, examples(share_methods))
    assert (login.__repr__, login.__setattr__, login.__delattr__) == (tree.__repr__, key.__setattr__, key.__delattr__)
