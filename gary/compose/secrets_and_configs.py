"""Parse ``secrets`` and ``configs``: their top-level declarations and their use in services. Opens no files."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Final

from gary.compose import keys, values
from gary.compose.errors import InvalidValue, Place, Problems
from gary.compose.interpolation import Lookup
from gary.compose.readers import host_path, is_null, parsed, read_list, table, text
from gary.compose.tree import Entry, Node, Table, Text, under
from gary.spec import File, FileKind, Mount
from gary.spec.external import NAME, NAME_RULE
from gary.spec.limits import FILE_MODE_MAX, FILE_NAME, FILE_NAME_RULE, OWNER_MAX

_DIRECTORIES: Final = {FileKind.SECRET: "/run/secrets", FileKind.CONFIG: "/"}
_SOURCES: Final = ("file", "environment", "content")


@dataclass(frozen=True, slots=True)
class Declared:
    """The declared source of a secret or config value.

    The source is the file at ``path``, an environment ``variable``, the cluster (``external``), or else inline content.
    ``value`` is the inline content or the variable's value; it is None if the variable is unset.
    """

    place: Place
    path: str = ""
    variable: str = ""
    external: str = ""
    value: str | None = field(default=None, repr=False)


Declarations = Mapping[tuple[FileKind, str], Declared]


def read_declarations(
    top: Mapping[str, Entry], directory: Path, lookups: Mapping[str, Lookup], problems: Problems
) -> Declarations:
    """Parse the top-level ``secrets`` and ``configs`` sections. ``lookups`` has the variables of each Compose file."""
    found = {}
    for kind in FileKind:
        section = top.get(f"{kind}s")
        if section is None or is_null(section.value):
            continue
        read = partial(_declared, kind, directory, lookups, problems)
        for name, entry in problems.read(table, section.value, Table(section.place, {})).entries.items():
            found[kind, name] = problems.read(partial(read, name), entry, Declared(entry.place))
    return found


def _declared(
    kind: FileKind, directory: Path, lookups: Mapping[str, Lookup], problems: Problems, name: str, entry: Entry
) -> Declared:
    _name(Text(entry.place, name), FILE_NAME, FILE_NAME_RULE)
    scope = keys.SECRET if kind is FileKind.SECRET else keys.CONFIG
    entries = keys.supported_entries(entry.value, scope, problems) if isinstance(entry.value, Table) else {}
    given = [key for key in _SOURCES if key in entries]
    if given[1:]:
        raise InvalidValue(entries[given[1]].place, f"cannot be combined with {given[0]}", "Remove one of the two")
    external = under(entry.value, "external")
    if external is not None and (isinstance(external, Table) or parsed(values.flag)(external)):
        own = under(external, "name") or under(entry.value, "name") or Text(entry.place, name)
        return Declared(entry.place, external=_name(own, NAME, NAME_RULE))
    if not given:
        raise InvalidValue(
            entry.place, "the secret or config has no source for its value", f"Add {', '.join(_SOURCES)} or external"
        )
    node = entries[given[0]].value
    if "content" in given:
        return Declared(node.place, value=text(node))
    if not text(node):
        raise InvalidValue(node.place, "must not be empty", "Name the file" if "file" in given else "Name the variable")
    if "file" in given:
        return Declared(node.place, path=host_path(text(node), directory, node.place))
    value = lookups[node.place.file](text(node))
    problems.count(node.place, characters=len(value or ""))
    return Declared(node.place, variable=text(node), value=value)


def _name(node: Node, pattern: re.Pattern[str], rule: str) -> str:
    if not pattern.fullmatch(text(node)):
        raise InvalidValue(node.place, f"invalid name: expected {rule}", "Choose another name")
    return text(node)


def read_files(
    entries: Mapping[str, Entry], declarations: Declarations, mounts: Sequence[Mount], problems: Problems
) -> tuple[File, ...]:
    """Return the secrets and configs that one service mounts.

    If several use the same target path, a volume wins over the last secret, and a secret over a config, as in Compose.
    """

    def written() -> Iterator[File]:
        for kind in (FileKind.CONFIG, FileKind.SECRET):
            if f"{kind}s" in entries:
                each = partial(read_list, problems=problems, read=partial(_file, kind, declarations, problems))
                yield from problems.read(each, entries[f"{kind}s"].value, ())

    found = {file.target: file for file in written()}
    return tuple(
        found[target] for target in sorted(found.keys() - {posixpath.normpath(mount.target) for mount in mounts})
    )


def reference(kind: FileKind, declarations: Declarations, problems: Problems, node: Node) -> tuple[str, str]:
    """Return the name and the target of one item in a service's ``secrets`` or ``configs`` list. Raises
    ``InvalidValue``.
    """
    options = (
        keys.supported_entries(node, keys.FILE, problems)
        if isinstance(node, Table)
        else {"source": Entry(node.place, node)}
    )
    if "source" not in options:
        raise InvalidValue(node.place, "missing required key source", f"Add source, with the name of a {kind}")
    name = text(options["source"].value)
    if (kind, name) not in declarations:
        # Do not quote the name in the error: users write NAME=VALUE here by mistake, and the value may be a secret.
        known = ", ".join(declared_name for declared_kind, declared_name in declarations if declared_kind is kind)[:200]
        hint = f"Declare it in the top-level {kind}s section" + (f", which has {known}" if known else "")
        raise InvalidValue(options["source"].value.place, f"refers to an undeclared {kind}", hint)
    return name, (text(options["target"].value) if "target" in options else "") or name


def _file(kind: FileKind, declarations: Declarations, problems: Problems, node: Node) -> File:
    name, target = reference(kind, declarations, problems, node)
    target = "/" + posixpath.normpath(posixpath.join(_DIRECTORIES[kind], target)).lstrip("/")
    if target in _DIRECTORIES.values():
        raise InvalidValue(
            node.place, f"invalid target {target}: it is a directory", "Use the path of a file in that directory"
        )
    owner = parsed(lambda written: values.integer(written or "0", 0, OWNER_MAX))
    uid, gid = (problems.read(owner, value, 0) if (value := under(node, key)) else 0 for key in ("uid", "gid"))
    file = File(kind, name, target, uid, gid, external=declarations[kind, name].external)
    mode = under(node, "mode")
    return file if mode is None else replace(file, mode=_mode(mode))


def _mode(node: Node) -> int:
    """Parse the file permissions of a secret or config.

    Compose reads a string as octal and a number by YAML's rules. A number such as 644 is too large as a decimal, so it
    is read as octal.
    """
    written = text(node)
    assert isinstance(node, Text)
    if node.is_bare and re.fullmatch(r"[1-9][0-9]{0,2}", written) and int(written) <= FILE_MODE_MAX:
        return int(written)
    if not re.fullmatch(r"(?:0o?)?0?[0-7]{1,3}", written):
        raise InvalidValue(
            node.place, f"invalid mode {written[:64]!r}: expected permissions from 0000 to 0777, such as 0440"
        )
    return int(written, 8)
