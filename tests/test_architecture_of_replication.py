"""Each piece of replication's state has one owner. Other modules read it, and call the owner to change it."""

import ast
import dataclasses
import functools
import re
from pathlib import Path

import pytest

from gary.core.replication.failover.records import SavedGroup

CORE = Path(__file__).parents[1] / "gary" / "core"
PACKAGES = "replication/"
USES_REPLICATION = re.compile(r"core\.replication|replicator")
PATHS_TO_STATE = {"replicator", "group", "_group", "local", "lease", "candidacy", "outbox"}
"""The names through which other packages reach replication's objects."""
MUTATORS = {"add", "append", "clear", "discard", "extend", "insert", "pop", "popitem", "remove", "setdefault", "update"}

STAGES = "replication/failover/stages.py"
SAVED_BY = {
    "stage": STAGES,
    "start_from": STAGES,
    "voter": "replication/participant.py",
    "store": "replication/participant.py",
    "owned": "replication/participant.py",
    "restarting_at_s": "replication/participant.py",
    "has_store": "replication/group.py",
    "is_fenced": "replication/lease_renewal.py",
    "sources": "replication/document_entry.py",
    "slots": "replication/home/home.py",
    "job_terms": "replication/home/job_results.py",
    "job_starts": "replication/home/job_results.py",
    "versions": "replication/home/versions.py",
}
"""The owner of each field of ``SavedGroup``. A change of the stage may store any field with it."""


@functools.cache
def _modules():
    sources = {file.relative_to(CORE).as_posix(): file.read_text() for file in CORE.rglob("*.py")}
    return {
        name: ast.parse(source)
        for name, source in sources.items()
        if name.startswith(PACKAGES) or USES_REPLICATION.search(source)
    }


def _declared(tree):
    """Return the attributes that the classes in ``tree`` declare as fields, or assign through ``self``."""
    classes = (node for node in ast.walk(tree) if isinstance(node, ast.ClassDef))
    fields = {each.target.id for node in classes for each in node.body if isinstance(each, ast.AnnAssign)}
    return fields | {each.attr for each in _written(tree) if ast.unparse(each.value) == "self"}


def _written(tree):
    """Yield each attribute that is assigned or deleted, or whose collection is changed."""
    for node in ast.walk(tree):
        match node:
            case ast.Attribute(ctx=ast.Store() | ast.Del()) | ast.Subscript(ctx=ast.Store() | ast.Del()):
                target = node
            case ast.Call(func=ast.Attribute(value=target, attr=method)) if method in MUTATORS:
                if ast.unparse(node.func).endswith(("store.update", "lease.remove")):  # These are methods of owners.
                    continue
            case _:
                continue
        while isinstance(target, ast.Subscript):
            target = target.value
        if isinstance(target, ast.Attribute):
            yield target


def _foreign_writes(name, tree):
    private = (node for node in tree.body if isinstance(node, ast.ClassDef) and node.name.startswith("_"))
    own = {"counters"}.union(*map(_declared, private))
    for target in _written(tree):
        path = set(re.findall(r"\w+", ast.unparse(target.value)))
        is_shared = bool(path & PATHS_TO_STATE) and target.attr != "counters"
        if is_shared or (name.startswith(PACKAGES) and path != {"self"} and target.attr not in own):
            yield ast.unparse(target)


def _foreign_saves(name, tree):
    only_compared = {node.left for node in ast.walk(tree) if isinstance(node, ast.Compare)}
    for node in set(ast.walk(tree)) - only_compared:
        if isinstance(node, ast.Call) and ast.unparse(node.func).endswith("replace") and node.args and name != STAGES:
            fields = {each.arg for each in node.keywords} & SAVED_BY.keys()
            is_saved = re.search(r"(saved|durable)$|^stages\.", ast.unparse(node.args[0]))
            if is_saved or re.search(r"\bstage=Stage\.", ast.unparse(node)):
                yield from (field for field in sorted(fields) if SAVED_BY[field] != name)


def _violations(name, tree):
    return [*_foreign_writes(name, tree), *_foreign_saves(name, tree)]


def test_no_module_writes_state_that_another_one_owns():
    assert {STAGES, "commands/nodes/leave.py", *SAVED_BY.values()} <= _modules().keys()
    assert {name: found for name, tree in _modules().items() if (found := _violations(name, tree))} == {}


def test_every_stored_field_has_an_owner():
    assert SAVED_BY.keys() == {field.name for field in dataclasses.fields(SavedGroup)}


@pytest.mark.parametrize("name", ["replication/home/handover.py", "commands/nodes/leave.py"])
@pytest.mark.parametrize(
    "code",
    [
        "local.wait.ends_at = 0",
        "a, self._group.outbox.intent = b",
        "group.advances += 1",
        "group.local.peers.reports[node] = report",
        "del group.store.errors[kind]",
        "group.store.errors.clear()",
        "here.replicator.groups(id)[name].home.operations.move = None",
        "replace(begun, stage=Stage.READY)",
        "replace(group.saved, is_fenced=False)",
        "replace(stages.adopt(saved, None), voter=voter)",
    ],
)
def test_a_write_from_outside_the_owner_is_noticed(name, code):
    assert _violations(name, ast.parse(code))
