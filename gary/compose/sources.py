"""Find and read an application's Compose files and ``.env`` files."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from gary.compose.dotenv import read_dotenv
from gary.compose.errors import ErrorKind, InvalidValue, Place, Problems
from gary.compose.interpolation import Lookup
from gary.spec.limits import SIZE_BYTES_MAX
from gary.text.text_files import TextFileError, decoded, read_text

# Both lists are in Compose's order of preference.
DEFAULT_FILES: Final = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
_OVERRIDES: Final = tuple(f"{stem}.override.{end}" for stem in ("compose", "docker-compose") for end in ("yml", "yaml"))


@dataclass(frozen=True, slots=True)
class Source:
    """A Compose file to parse. ``data`` is its contents, if already read. Input from a pipe has no ``path``."""

    path: Path | None
    data: str | bytes | None = None

    @property
    def shown(self) -> str:
        return "<input>" if self.path is None else str(self.path)

    def text(self, named_at: Place | None = None) -> str:
        """Return the file's decoded contents. Raises ``InvalidValue``.

        If another file refers to this one at ``named_at``, a read error is reported at that position.
        """
        data = self.data.encode(errors="surrogatepass") if isinstance(self.data, str) else self.data
        try:
            if data is None:
                return read_text(self.path or Path(DEFAULT_FILES[0]), SIZE_BYTES_MAX)
            return decoded(data, SIZE_BYTES_MAX)
        except TextFileError as error:
            if named_at and not error.line:
                raise InvalidValue(
                    named_at, f"the file {self.shown} {error.reason}", kind=ErrorKind.UNREADABLE_FILE
                ) from error
            place = replace(
                named_at or Place("", 0, 0, ""), file=self.shown, line=error.line, column=error.column, key=""
            )
            raise InvalidValue(place, f"the file {error.reason}", error.hint) from error


def default_files(directory: Path, lookup: Lookup) -> list[Path]:
    """Return the files that ``docker compose`` would use in ``directory`` without ``-f``. The list may be empty."""
    if listed := lookup("COMPOSE_FILE"):
        return [directory / name for name in listed.split(lookup("COMPOSE_PATH_SEPARATOR") or ":") if name]
    for candidate in (directory, *directory.absolute().parents):
        if found := _first(candidate, DEFAULT_FILES):
            return found + _first(candidate, _OVERRIDES)
    return []


def default_env_files(directory: Path) -> list[Path]:
    """Return the path of the ``.env`` file in ``directory`` as a list, which is empty if there is none."""
    return _first(directory, (".env",))


def _first(directory: Path, names: Sequence[str]) -> list[Path]:
    # Unlike Path.is_file, os.path.isfile does not raise if permission is denied or the name is too long.
    return [directory / name for name in names if os.path.isfile(directory / name)][:1]  # noqa: PTH113


def variables(outer: Lookup, files: Sequence[Path], problems: Problems, named_at: Place | None = None) -> Lookup:
    """Return a variable lookup that tries ``outer`` first and then the env ``files``, of which the last one wins.

    Raises ``ComposeErrors`` at once if a file is invalid, because each use of a variable from it would fail too.
    """
    errors_before = len(problems.errors)
    own: dict[str, str] = {}

    def lookup(name: str) -> str | None:
        value = outer(name)
        return own.get(name) if value is None else value

    for file in files:
        own |= read_dotenv(file, outer, problems, named_at or Place(str(file), 0, 0, ""), own)
    if len(problems.errors) > errors_before:
        problems.check()
    return lookup
