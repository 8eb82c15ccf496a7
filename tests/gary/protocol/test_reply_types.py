"""Tests that mypy sees every field of every reply on both sides, and that the types cost nothing at run time."""

from __future__ import annotations

import ast
import inspect
import subprocess
import sys
from collections.abc import Callable, Iterator
from functools import cache
from pathlib import Path
from types import UnionType
from typing import Any, Union, get_args, get_origin, is_typeddict
from unittest.mock import Mock

import pytest

from gary.core.commands.command import Command
from gary.core.commands.dispatch import Commands
from gary.protocol import operations as ops
from gary.protocol import replies
from gary.protocol.replies.common import Gap
from gary.protocol.reply_types import types_of
from tests.gary.protocol.reply_faults import faults_in

REPOSITORY = Path(__file__).parents[3]
ROWS = [operation for operation in ops.OPERATIONS.values() if operation is not ops.SIGNED_COMMAND]
"""The handler of a signed command returns the reply to the command inside."""
UNTYPED = {ops.SURVEY, ops.CONTENT_HOLDINGS}
"""Each part of a survey is a dataclass that both sides share instead. The other reply is a map without fields."""


def _is_for_mypy(node: ast.AST) -> bool:
    return isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING"


@cache
def _names_in(module: str) -> dict[str, Any]:
    """Return the module's names, with the types of replies that only mypy imports."""
    names = dict(vars(sys.modules[module]))
    for node in ast.walk(ast.parse(inspect.getsource(sys.modules[module]))):
        if isinstance(node, ast.ImportFrom) and str(node.module).startswith(replies.__name__):
            exec(ast.unparse(node), names)
    return names


def _declared(handler: Callable[..., Any], name: str) -> Any:
    return eval(handler.__annotations__[name], _names_in(handler.__module__))


def _members(kind: Any) -> set[Any]:
    return set(get_args(kind)) if get_origin(kind) in (Union, UnionType) else {kind}


def test_every_operation_has_typed_replies() -> None:
    def is_typed(operation: ops.Operation) -> bool:
        return all(is_typeddict(member) for kind in types_of(operation) for member in _members(kind))

    assert {row for row in ROWS if not is_typed(row)} == UNTYPED
    assert [row for row in ROWS if ops.Trait.STREAMS in row.traits and len(types_of(row)) != 2] == []


@pytest.mark.parametrize("operation", ROWS, ids=lambda operation: operation.name)
def test_a_handler_is_declared_to_return_and_send_the_types_of_its_row(operation: ops.Operation) -> None:
    for name in operation.handlers.values():
        handler, rows = Commands(Mock()).load(name), [types_of(row) for row in ROWS if name in row.handlers.values()]
        returned, command = _members(_declared(handler, "return")), _declared(handler, "command")
        assert returned & _members(types_of(operation)[0]), name
        assert returned <= {member for reply, *_ in rows for member in _members(reply)}, name
        if command is not Command:
            items = {member for _, *items in rows for item in items for member in _members(item)}
            assert _members(*get_args(command)) <= items | {Gap}, name


def _imports_at_run_time(node: ast.AST) -> Iterator[str]:
    if isinstance(node, ast.ImportFrom):
        yield from (f"{node.module}.{alias.name}" for alias in node.names)
    elif not _is_for_mypy(node) and not isinstance(node, ast.expr):
        for child in ast.iter_child_nodes(node):
            yield from _imports_at_run_time(child)


def test_only_a_module_that_checks_a_reply_loads_its_type() -> None:
    files = {*(REPOSITORY / "gary").rglob("*.py")} - {*Path(replies.__file__).parent.glob("*.py")}
    for file in sorted(files):
        if replies.__name__ in (source := file.read_text()) and "gary.protocol.reading" not in source:
            assert not [name for name in _imports_at_run_time(ast.parse(source)) if replies.__name__ in name], file


def test_the_check_of_simulated_replies_finds_a_field_that_the_type_lacks() -> None:
    row = {"name": "ops", "failure": None}
    assert faults_in(ops.TEST_RECEIVERS, {"node_name": "a", "results": (row,)}) == []
    assert faults_in(ops.TEST_RECEIVERS, {"node_name": "a", "results": [row | {"new": 1}]}) == [
        "results[].new: the type lacks this key"
    ]
    assert faults_in(ops.LEAVE, {"left": True}) == ["message: this required key is missing"]


READS = """
from typing import NotRequired, TypedDict, final

@final
class Done(TypedDict):
    moves: NotRequired[int]

@final
class Step(TypedDict):
    message: str

def read(done: Done, item: Done | Step, other: dict[str, int]) -> int | None:
    done.get("renamed")  # error
    item.get("renamed", 0)  # error
    print("renamed" in done)  # error
    print("renamed" not in item)  # error
    print("moves" in item, "renamed" in other, other.get("renamed"))
    return item.get("moves")
"""


@pytest.mark.long
def test_mypy_rejects_every_way_to_look_up_a_key_that_no_type_has(tmp_path: Path) -> None:
    (tmp_path / "reads.py").write_text(READS)
    command = [sys.executable, "-m", "mypy", f"--cache-dir={tmp_path}", str(tmp_path / "reads.py")]
    output = subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True, check=False).stdout
    marked = [number for number, line in enumerate(READS.splitlines(), 1) if line.endswith("# error")]
    assert [int(line.split(":")[1]) for line in output.splitlines() if ": error: " in line] == marked, output
