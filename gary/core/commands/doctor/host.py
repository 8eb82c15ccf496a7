"""``gary doctor`` checks of the host: the agent, its settings, disk space, file permissions and container engines."""

from __future__ import annotations

import shlex
from collections.abc import Iterable

from gary.core.commands.doctor.facts import HostFacts
from gary.core.commands.doctor.findings import Finding, Severity, severity_of, worst
from gary.core.commands.node_names import listed
from gary.core.engines import START_ENGINE

FREE_BYTES_LOW = 1024**3
FREE_BYTES_MIN = 64 * 1024**2
FREE_FILES_LOW = 10_000
FREE_FILES_MIN = 1_000
_MAKE_ROOM = "make room on it, but do not prune volumes: those of stopped services count as unused"


def agent(facts: HostFacts) -> Iterable[Finding]:
    seen = facts.socket
    if seen is not None and seen.answers:
        yield Finding("agent", Severity.OK, seen.what)
    elif seen is not None:
        why = "without its agent a host runs on what it runs, and nobody looks after it"
        yield Finding("agent", Severity.PROBLEM, seen.what, why, seen.remedy)


def settings(facts: HostFacts) -> Iterable[Finding]:
    if facts.settings:
        why = "an agent that is started without flags will end at once"
        yield Finding("settings", Severity.PROBLEM, "; ".join(facts.settings), why, "'gary agent --help' lists them")
    elif facts.settings is not None:
        yield Finding("settings", Severity.OK, "they can be read")


def disk(facts: HostFacts) -> Iterable[Finding]:
    seen = facts.disk
    if facts.write_failure:
        why = "what cannot be written is promised to nobody: this node takes on nothing and changes nothing"
        remedy = "make room or repair the disk; the agent goes on by itself"
        yield Finding("disk", Severity.PROBLEM, f"writing fails: {facts.write_failure}", why, remedy)
    if seen is None:
        return
    if seen.failure:
        why = "the node's identity and its documents are there"
        yield Finding("disk", Severity.PROBLEM, f"{seen.path}: {seen.failure}", why, "run this as the agent's user")
        return
    files = "" if seen.free_files is None else f" and {seen.free_files} files"
    what = f"{seen.path} has {_size(seen.free_bytes)}{files} free"
    low = severity_of(seen.free_bytes, FREE_BYTES_LOW, FREE_BYTES_MIN)
    few = Severity.OK if seen.free_files is None else severity_of(seen.free_files, FREE_FILES_LOW, FREE_FILES_MIN)
    verdict = worst([low, few])
    if verdict is Severity.OK:
        yield Finding("disk", verdict, what)
    else:
        yield Finding("disk", verdict, what, "a node with a full disk takes on nothing", _MAKE_ROOM)


def privacy(facts: HostFacts) -> Iterable[Finding]:
    seen = facts.disk
    if seen is None or seen.failure:
        return
    if not seen.exposed:
        yield Finding("privacy", Severity.OK, f"{seen.path} is for the agent's user alone")
        return
    why = "whoever can read the node's keys can be this node, and read what its containers are told"
    remedy = f"chmod go-rwx {shlex.quote(seen.path)} (without -R: containers need the modes of their mounted files)"
    if len(seen.exposed) > 1:
        remedy += "; if an untrusted user may have copied the keys, read 'Expel a node' in docs/operating/nodes.md"
    yield Finding("privacy", Severity.PROBLEM, f"others may use {listed(seen.exposed)}", why, remedy)


def engines(facts: HostFacts) -> Iterable[Finding]:
    answering = [engine for engine in facts.engines or () if engine.answers]
    for engine in facts.engines or ():
        check = f"engine {engine.name}"
        reason = f": {engine.reason}" if engine.reason else ""
        if engine.answers:
            yield Finding(check, Severity.OK, "it answers")
        elif answering and not engine.has_answered:
            why = f"this node runs only what {' or '.join(other.name for other in answering)} can run"
            remedy = f"start it, or say which runtimes there are: --runtime {answering[0].name}"
            yield Finding(check, Severity.WARNING, f"it does not answer{reason}", why, remedy)
        else:
            why = "the node's slots there are given to others after 30 s"
            yield Finding(check, Severity.PROBLEM, f"it does not answer{reason}", why, START_ENGINE)


def _size(amount: int) -> str:
    return f"{amount / 1024**3:.1f} GiB" if amount >= 1024**3 else f"{amount / 1024**2:.0f} MiB"
