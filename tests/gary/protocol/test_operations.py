"""Tests of the table of operations, and of the form of its handlers."""

from __future__ import annotations

import ast
import inspect
import re
from pathlib import Path
from unittest.mock import Mock

import pytest

from gary.core.commands.dispatch import Commands
from gary.protocol import operations
from gary.protocol.operations import DEPLOYMENT_KEYS, OPERATIONS, Caller, Operation, Trait

CORE = Path(operations.__file__).parents[1] / "core"
CALLBACK_WAITS = (
    "requests.ask",
    "questions.ask",
    "clock.after",
    "responder.end",
    "responder.fail",
)


@pytest.mark.parametrize("operation", OPERATIONS.values(), ids=list(OPERATIONS))
def test_a_handler_is_a_coroutine_that_takes_what_each_of_its_callers_gives(operation):
    assert operation.handlers
    assert bool(operation.path) == bool(operation.handler_for(Caller.SOCKET))
    has_app = "{app}" in operation.path and Trait.WITHOUT_DEPLOYMENT not in operation.traits
    for caller in filter(operation.handler_for, Caller):
        handler = Commands(Mock()).load(operation.handler_for(caller))
        gets_deployment = (
            has_app if caller in Caller.SOCKET | Caller.KEY_SOCKET else caller in DEPLOYMENT_KEYS | Caller.MEMBER
        )
        gets_deployment |= caller is Caller.CREATOR and has_app
        assert inspect.iscoroutinefunction(handler)
        inspect.signature(handler).bind("here", "command", *["deployment"] * gets_deployment)


def test_names_and_routes_are_unique():
    rows = [value for value in vars(operations).values() if isinstance(value, Operation)]
    routes = [(row.method, row.path) for row in rows if row.path]
    assert (len(rows), len(routes)) == (len(OPERATIONS), len(set(routes)))


@pytest.mark.long
def test_only_the_dispatcher_replies_and_no_handler_waits_through_a_callback():
    files = {*(CORE / "commands").rglob("*.py"), CORE / "volumes/moves/planning.py"}
    files -= {CORE / "commands" / "dispatch.py", CORE / "commands/access/lost_access.py"}
    found = [
        f"{file.name}:{node.lineno}"
        for file in files
        for node in ast.walk(ast.parse(file.read_text()))
        if isinstance(node, ast.Attribute) and ast.unparse(node).endswith(CALLBACK_WAITS)
    ]
    assert found == []


def test_no_cleanup_in_the_core_waits():
    sources = (file.read_text() for file in CORE.rglob("*.py"))
    blocks = (node for source in sources if "finally" in source for node in ast.walk(ast.parse(source)))
    cleanups = [line for block in blocks if isinstance(block, ast.Try) for line in block.finalbody]
    assert cleanups
    assert not [node.lineno for line in cleanups for node in ast.walk(line) if isinstance(node, ast.Await)]


def test_the_guide_to_adding_a_command_quotes_the_code():
    root = CORE.parents[1]
    guide = (root / "docs/internals/changing.md").read_text().partition("## Add a command")[2].partition("\n##")[0]
    steps = re.findall(r"`(gary/[\w/]+\.py)`.*?```python\n(.*?)```", guide, re.DOTALL)
    assert len(steps) == 4
    for path, code in steps:
        assert " ".join(code.split()) in " ".join((root / path).read_text().split()), path
