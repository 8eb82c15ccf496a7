"""Which files make an application, their text, and the variables that they are read with."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from gary.compose.dotenv import read_dotenv
from gary.compose.errors import Place, Problems, Wrong
from gary.compose.interpolation import Lookup
from gary.spec.limits import SIZE_BYTES_MAX
from gary.text_files import TextFileError, decoded, read_text

# Both in the order in which Compose prefers them.
DEFAULT_FILES: Final = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
_OVERRIDES: Final = tuple(f"{stem}.override.{end}" for stem in ("compose", "docker-compose") for end in ("yml", "yaml"))


@dataclass(frozen=True, slots=True)
class Source:
    """A Compose file. ``data``: its contents, if they have been read already; those of a pipe have no ``path``."""

    path: Path | None
    data: str | bytes | None = None

    @property
    def shown(self) -> str:
        return "<input>" if self.path is None else str(self.path)

    def text(self, named_at: Place | None = None) -> str:
        """Raises ``Wrong``; for a file that cannot be read at ``named_at``, if another file names it."""
        data = self.data.encode(errors="surrogatepass") if isinstance(self.data, str) else self.data
        try:
            if data is None:
                return read_text(self.path or Path(DEFAULT_FILES[0]), SIZE_BYTES_MAX)
            return decoded(data, SIZE_BYTES_MAX)
        except TextFileError as error:
            if named_at and not error.line:
                raise Wrong(named_at, f"the file {self.shown} {error.reason}") from error
            raise Wrong(Place(self.shown, error.line, error.column, ""), error.reason, error.hint) from error


def default_files(directory: Path, lookup: Lookup) -> list[Path]:
    """The files that ``docker compose`` takes in ``directory`` when none is named; there may be none."""
    if listed := lookup("COMPOSE_FILE"):
        return [directory / name for name in listed.split(lookup("COMPOSE_PATH_SEPARATOR") or ":") if name]
    for one in (directory, *directory.absolute().parents):
        if found := _first(one, DEFAULT_FILES):
            return found + _first(one, _OVERRIDES)
    return []


def default_env_files(directory: Path) -> list[Path]:
    """``.env``, if ``directory`` has one."""
    return _first(directory, (".env",))


def _first(directory: Path, names: Sequence[str]) -> list[Path]:
    # Unlike Path.is_file it does not raise for a directory that is closed to us, or whose name is too long.
    return [directory / name for name in names if os.path.isfile(directory / name)][:1]  # noqa: PTH113


def variables(outer: Lookup, files: Sequence[Path], problems: Problems, named_at: Place | None = None) -> Lookup:
    """``outer``, and where that is silent the variables in ``files``, of which the last one wins.

    Raises ``ComposeErrors`` if a file is wrong: each use of a variable that it fails to set would be an error, too.
    """
    errors_before = len(problems.errors)
    own: dict[str, str] = {}

    def lookup(name: str) -> str | None:
        value = outer(name)
        return own.get(name) if value is None else value

    for file in files:
        own |= read_dotenv(file, lookup, problems, named_at or Place(str(file), 0, 0, ""))
    if len(problems.errors) > errors_before:
        problems.check()
    return lookup
