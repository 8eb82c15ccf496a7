"""Combine an application's Compose files into one tree: merge them in order, and resolve ``extends`` and ``include``.

Relative paths in override files start at the first file's directory. An included or extended file has its own base
directory. The ``Place`` of each node records that directory, and ``readers.host_path`` uses it.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from gary.compose import keys
from gary.compose.errors import ErrorKind, InvalidValue, Place, Problems, WarnAt
from gary.compose.interpolation import Lookup
from gary.compose.jobs import with_jobs_among_services
from gary.compose.merge import cleared, merged_tables
from gary.compose.readers import host_path, is_null, items, table, text
from gary.compose.redaction import Redactor
from gary.compose.sources import Source, default_env_files, variables
from gary.compose.tree import Entry, Items, Node, Table, Text, entries_under, extent, parse, under, with_value

_FILES_MAX: Final = 512
_DEPTH_MAX: Final = 32
_RESOURCES: Final[Sequence[str]] = ("services", "volumes", "networks", "secrets", "configs")
_REMOTE: Final = re.compile(r"[a-z]+://|git@")
_PATH_KEYS: Final = ("file", "env_file", "label_file", "path", "build", "context")


@dataclass(slots=True)
class Assembly:
    """Loader that reads and merges the Compose files of one application.

    Its methods raise ``InvalidValue`` for fatal errors.
    """

    directory: Path
    problems: Problems
    warn: WarnAt
    texts: dict[str, str] = field(default_factory=dict)
    """The contents of each file read so far, by the file name shown in errors."""
    lookups: dict[str, Lookup] = field(default_factory=dict)
    """The variable lookup for each service that comes from an included file."""
    variables: dict[str, Lookup] = field(default_factory=dict)
    """The variable lookup used for each file, with the same keys as ``texts``."""
    redactor: Redactor = field(default_factory=Redactor)
    _bases: dict[tuple[Path, Lookup], Table] = field(default_factory=dict)
    _files: int = 0

    def name(self, sources: Sequence[Source], lookup: Lookup) -> Node | None:
        """Return the last top-level ``name`` in the files. It is read first, because other values may use it as a
        variable.
        """
        found = (
            under(document, "name") for source in sources for document in self._documents(source, lookup, only="name")
        )
        named = [node for node in found if node is not None and not (isinstance(node, Text) and not node.text)]
        return named[-1] if named else None

    def tree(self, sources: Sequence[Source], lookup: Lookup) -> Table:
        """Return the merged YAML tree of the Compose files ``sources``. Later files override earlier ones."""
        documents = [document for source in sources for document in self._documents(source, lookup)]
        if not documents:
            raise InvalidValue(Place(sources[0].shown, 1, 1, ""), "the Compose file is empty")
        return self._merge_documents(documents, lookup, ())

    def _documents(
        self, source: Source, lookup: Lookup, named_at: Place | None = None, directory: str = "", only: str = ""
    ) -> list[Table]:
        top = Place(source.shown, 0, 0, "", directory, self.redactor)
        self._files += 1
        if self._files > _FILES_MAX:
            raise InvalidValue(named_at or top, f"too many Compose files: the limit is {_FILES_MAX}")
        if source.shown not in self.texts:
            self.texts[source.shown] = source.text(named_at)
            self.redactor.add_public(self.texts[source.shown])
        self.problems.count(named_at or top, characters=len(self.texts[source.shown]))
        self.variables[source.shown] = lookup
        found = []
        for node in parse(self.texts[source.shown], top, lookup, self.problems, self.warn, only):
            if isinstance(node, Table):
                found.append(with_jobs_among_services(node))
            elif not is_null(node):
                raise InvalidValue(node.place, "not a Compose file: expected a mapping with a services key")
        return found

    def _merge_documents(self, documents: Sequence[Table], lookup: Lookup, includers: tuple[Place, ...]) -> Table:
        tree = Table(documents[0].place, {})
        for document in documents:
            resolved = self._with_extended(self._with_included(document, lookup, includers), lookup)
            tree = merged_tables(cleared(tree, document, self.warn), resolved)
        return tree

    def _path(self, node: Node, *, is_directory: bool = False) -> Path:
        written = text(node)
        if _REMOTE.match(written):
            raise InvalidValue(
                node.place,
                "remote Compose files are not supported",
                "Download the file and use the local path",
                kind=ErrorKind.UNSUPPORTED,
            )
        path = Path(host_path(written, self.directory, node.place))
        self.redactor.add_directory(path if is_directory else path.parent, node.place.key, is_parent=not is_directory)
        return path

    # extends

    def _with_extended(self, document: Table, lookup: Lookup) -> Table:
        services = under(document, "services")
        if not isinstance(services, Table):
            return document
        entries = dict(services.entries)
        for name, entry in services.entries.items():
            if not name.startswith("x-"):
                entries[name] = Entry(entry.place, self._extended(name, entry.value, document, lookup))
        return with_value(document, "services", replace(services, entries=entries))

    def _extended(
        self, heir: str, service: Node, document: Table, lookup: Lookup, chain: tuple[Place, ...] = ()
    ) -> Node:
        """Return ``service`` with what it extends. ``heir`` names the service at the start of the ``chain``."""
        if not isinstance(service, Table) or "extends" not in service.entries:
            return service
        extends = service.entries["extends"]
        _check_chain(extends.place, chain)
        options = self._options(extends.value, keys.EXTENDS, "service")
        if "file" in options:
            document = self._base_file(options["file"], lookup)
        name = text(options["service"])
        base = under(document, "services", name)
        if base is None:
            reason = f"cannot extend service {name[:64]!r}: {document.place.file} does not define it"
            raise InvalidValue(
                options["service"].place, reason, "Name a service of that file, or set extends.file to another file"
            )
        if "file" not in options and name in self.lookups:
            self.lookups.setdefault(heir, self.lookups[name])
        own = _without(service, "extends")
        if is_null(base):
            return own
        inherited = table(self._extended(heir, base, document, lookup, (*chain, extends.place)))
        values, characters = extent(inherited)
        self.problems.count(extends.place, values=values, characters=characters)
        merged = merged_tables(cleared(inherited, own, self.warn, keys.SERVICE), own, keys.SERVICE)
        return replace(merged, place=own.place)

    def _base_file(self, node: Node, lookup: Lookup) -> Table:
        path = self._path(node)
        if (path, lookup) not in self._bases:
            tree = Table(Place(str(path), 0, 0, "", redactor=self.redactor), {})
            for index, document in enumerate(self._documents(Source(path), lookup, node.place, str(path.parent))):
                tree = merged_tables(cleared(tree, document, self.warn), document) if index else document
            self._bases[path, lookup] = tree
        return self._bases[path, lookup]

    def _options(self, node: Node, scope: str, main: str) -> dict[str, Node]:
        """Return the options of a key in long syntax. A value in short syntax becomes the option ``main``."""
        if not isinstance(node, Table):
            return {main: node}
        found = keys.supported_entries(node, scope, self.problems)
        if main not in found:
            raise InvalidValue(node.place, f"missing required key {main}", f"Add the key {main}")
        return {key: entry.value for key, entry in found.items()}

    # include

    def _with_included(self, document: Table, lookup: Lookup, includers: tuple[Place, ...]) -> Table:
        node, tree = under(document, "include"), _without(document, "include")
        for item in () if node is None or is_null(node) else items(node):
            _check_chain(item.place, includers)
            included = keys.supported_entries(
                self._included(item, lookup, (*includers, item.place)), keys.TOP, self.problems
            )
            taken = {kind: self._differing(kind, included[kind], tree) for kind in _RESOURCES if kind in included}
            if "x-gary" in included:
                taken["x-gary"] = included["x-gary"]
            tree = merged_tables(cleared(Table(tree.place, taken), document, self.warn), tree)
        return tree

    def _included(self, item: Node, outer: Lookup, includers: tuple[Place, ...]) -> Table:
        options = self._options(item, keys.INCLUDE, "path")
        paths = [self._path(node) for node in _each(options["path"])]
        if not paths:
            raise InvalidValue(options["path"].place, "the list of files to include is empty", "Add a file")
        given = options.get("project_directory")
        directory = paths[0].parent if given is None else self._path(given, is_directory=True)
        env_files = [self._path(node) for node in _each(options["env_file"])] if "env_file" in options else []
        lookup = variables(outer, env_files or default_env_files(directory), self.problems, item.place)
        documents = [
            document for path in paths for document in self._documents(Source(path), lookup, item.place, str(directory))
        ]
        tree = self._merge_documents(documents, lookup, includers) if documents else Table(item.place, {})
        for name in entries_under(tree, "services"):
            self.lookups.setdefault(name, lookup)
        return tree

    def _differing(self, kind: str, included: Entry, tree: Table) -> Entry:
        """Return the included services, volumes or other resources, except those that ``tree`` has in the same form.

        A file may be included on two paths, and a merge with itself would repeat its hooks.
        """
        if is_null(included.value):
            return included
        known = entries_under(tree, kind)
        new = {
            name: entry
            for name, entry in table(included.value).entries.items()
            if name not in known or self._comparable(entry.value) != self._comparable(known[name].value)
        }
        return Entry(included.place, Table(included.value.place, new))

    def _comparable(self, node: Node, key: str = "") -> object:
        """Convert a YAML node to plain values without file positions, so that two definitions can be compared."""
        if isinstance(node, Table):
            return {name: self._comparable(entry.value, name) for name, entry in node.entries.items()} or None
        if isinstance(node, Items):
            return [self._comparable(item, key) for item in node.items]
        if key in _PATH_KEYS or (key in ("volumes", "source", "device") and node.text.startswith(".")):
            return os.path.normpath(self.directory / node.place.directory / node.text)
        return None if node.null else node.text


def _check_chain(place: Place, before: Sequence[Place]) -> None:
    if place in before:
        cycle = " -> ".join(f"{step.file}:{step.line}" for step in (*before[before.index(place) :], place))
        raise InvalidValue(place, f"circular include or extends: {cycle}", "Remove one of these references")
    if len(before) >= _DEPTH_MAX:
        raise InvalidValue(place, f"include or extends is nested more than {_DEPTH_MAX} levels deep")


def _each(node: Node) -> Iterable[Node]:
    return node.items if isinstance(node, Items) else (node,)


def _without(node: Table, key: str) -> Table:
    return replace(node, entries={name: entry for name, entry in node.entries.items() if name != key})
