"""Check build contexts before building: the paths must exist, and fit the size limit after ``.dockerignore``."""

from __future__ import annotations

import os
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from gary.cli.exit_codes import BadInput
from gary.cli.output.sizes import format_size
from gary.cli.terminal import print_stderr
from gary.cli.uploads.secret_values import value
from gary.compose import Build, values
from gary.compose.errors import InvalidValue, Problems

LIMIT_VARIABLE: Final = "GARY_BUILD_CONTEXT_MAX"
_LIMIT_DEFAULT: Final = "2g"
_TOKEN: Final = re.compile(r"\*\*/?|\\.|\[[^\]]+\]|.")
_WILDCARDS: Final = {"**/": "(?:.*/)?", "**": ".*", "*": "[^/]*", "?": "[^/]"}


def check(builds: Sequence[Build]) -> None:
    """Validate the context, Dockerfile and secrets of each build. Raises ``BadInput`` with all errors at once."""
    problems = Problems()
    for _, declared in (secret for build in builds for secret in build.secrets):
        problems.read(value, declared, None)
    distinct: dict[object, Build] = {}
    for build in builds:
        distinct.setdefault((build.context, build.dockerfile, build.inline, build.contexts), build)
    for build in distinct.values():
        try:
            problems.read(_check, build, None)
        except OSError as error:
            reason = f"cannot read {error.filename}: {error.strerror}"
            problems.add(build.place, reason, "Make it readable, or add it to .dockerignore")
    if problems.errors:
        raise BadInput("invalid build configuration; nothing was built or deployed", tuple(map(str, problems.errors)))


def without_missing_sources(builds: Sequence[Build]) -> tuple[Build, ...]:
    """Leave out the named images whose Dockerfile is missing. Compose pulls those, so their users have no sources."""
    named = (build for build in builds if build.is_named and not build.is_forced)
    missing = [build for build in named if (file := dockerfile(build)) and not os.path.lexists(file)]
    for build in missing:
        print_stderr(f"note: {build.service} has no Dockerfile here, so {build.image} is used without a build")
    return tuple(build for build in builds if build not in missing)


def dockerfile(build: Build) -> Path | None:
    """Return the path of a build's Dockerfile, or None if it is inline or the context is remote."""
    context = Path(build.context)
    if build.inline or not context.is_absolute():
        return None
    usual = (name for name in ("Dockerfile", "dockerfile") if (context / name).exists())
    return context / (build.dockerfile or next(usual, "Dockerfile"))


def _check(build: Build) -> None:
    context, file = Path(build.context), dockerfile(build)
    for path in (context, *(Path(source) for _, source in build.contexts)):
        if path.is_absolute() and not path.is_dir():
            problem = "is not a directory" if path.exists() else "does not exist"
            raise InvalidValue(
                build.place, f"the build context {path} {problem}", "Specify a directory, relative to the Compose file"
            )
    if file and not file.is_file():
        raise InvalidValue(
            build.place,
            f"the file {file} does not exist",
            "Create the Dockerfile, or set build.dockerfile to another path",
        )
    if not context.is_absolute():
        return
    ignore = Path(f"{file}.dockerignore")
    if not (file and ignore.is_file()):
        ignore = context / ".dockerignore"
    try:
        rules = read_rules(_ignore_text(ignore, build) if ignore.is_file() else "")
    except re.error as error:
        raise InvalidValue(
            build.place, f"the file {ignore} has an invalid pattern: {error.msg}", "Fix the pattern"
        ) from error
    limit, total, parts = _limit_bytes(), 0, Counter[str]()
    for name, size_bytes in files(context, rules):
        parts[name.partition("/")[0]] += size_bytes
        total += size_bytes
        if total > limit:
            ((largest, largest_bytes),) = parts.most_common(1)
            raise InvalidValue(
                build.place,
                f"the build context {context} is larger than {format_size(limit)}; {largest} takes at least "
                f"{format_size(largest_bytes)}",
                f"Exclude unneeded files in {ignore.name}, or raise the limit, as in {LIMIT_VARIABLE}=20g",
            )


def _ignore_text(file: Path, build: Build) -> str:
    """Read a ``.dockerignore`` file, and reject encodings that Docker cannot read.

    Docker would ignore the patterns in such a file, and copy the files that they exclude.
    """
    text = file.read_bytes().decode("utf-8-sig", "replace")
    if "\0" in text or ("\r" in text.strip() and "\n" not in text):
        reason = f"the file {file} is UTF-16 or has CR line endings, so Docker would not apply its patterns"
        raise InvalidValue(build.place, reason, "Save it as UTF-8, with LF or CRLF line endings")
    return text


def _limit_bytes() -> int:
    try:
        return values.size_bytes(os.environ.get(LIMIT_VARIABLE) or _LIMIT_DEFAULT)
    except ValueError as error:
        raise BadInput(f"{LIMIT_VARIABLE} {error}") from error


@dataclass(frozen=True, slots=True)
class Rule:
    """One pattern of a ``.dockerignore`` file.

    ``pattern`` matches a path and everything below it. ``keeps`` is true for an exception, which starts with ``!``.
    """

    written: str
    pattern: re.Pattern[str]
    keeps: bool


def read_rules(text: str) -> list[Rule]:
    """Parse a ``.dockerignore`` file into rules, last line first, because the last match wins. Raises ``re.error``."""
    rules = []
    for line in (line.strip() for line in reversed(text.splitlines()) if line.strip() and line[0] != "#"):
        written = os.path.normpath(line.removeprefix("!").strip()).lstrip("/")
        pattern = "".join(
            _WILDCARDS.get(token) or (token if token[0] == "[" else re.escape(token[-1]))
            for token in _TOKEN.findall(written)
        )
        rules.append(Rule(written, re.compile(rf"{pattern}(?:/|\Z)"), line[0] == "!"))
    return rules


def files(context: Path, rules: Sequence[Rule]) -> Iterator[tuple[str, int]]:
    """Yield the path and size of each file in a build context that is not ignored. Symlinks are not followed."""
    waiting = [""]
    while waiting:
        directory = waiting.pop()
        # Skip unreadable directories, such as a database's data. BuildKit reads only the files that the Dockerfile
        # copies, and reports its own error if it needs them.
        if not os.access(context / directory, os.R_OK | os.X_OK):
            continue
        with os.scandir(context / directory) as entries:
            for entry in entries:
                path = directory + entry.name
                is_kept = next((rule.keeps for rule in rules if rule.pattern.match(path)), True)
                if entry.is_dir(follow_symlinks=False):
                    if is_kept or any(rule.keeps and rule.written.startswith(f"{path}/") for rule in rules):
                        waiting.append(f"{path}/")
                elif is_kept:
                    yield path, entry.stat(follow_symlinks=False).st_size
