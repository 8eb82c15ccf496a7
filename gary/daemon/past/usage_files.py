"""Store usage samples: a file for each owner and day, with a line of JSON for each ``Sample``.

Lines are appended without ``fsync``, so a power loss may cost the last ones. All functions block and raise ``OSError``.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress

from gary.core.host.usage_series import Sample
from gary.core.io.past_requests import Steps
from gary.daemon.past.directory import PastDirectory
from gary.text.untrusted_json import parse_json

DAY_S = 86_400
SUFFIX = ".usage"
_FIGURE_MAX = 2**63


def append(directory: PastDirectory, owner: str, samples: Sequence[Sample]) -> None:
    """Store samples of one minute. Each begins with a newline, so that it does not continue a line that was cut off."""
    with directory.open(owner, f"{samples[0].at_s // DAY_S}{SUFFIX}", "a") as file:
        file.writelines("\n" + json.dumps(sample, separators=(",", ":")) for sample in samples)


def read(directory: PastDirectory, owners: Iterable[str], steps: Steps) -> Iterator[Sample]:
    """Yield the samples of the days that ``steps`` touch. A damaged line is a minute without a sample."""
    for owner in owners:
        for name in sorted(file.name for file in directory.files(owner, SUFFIX)):
            day = name.removesuffix(SUFFIX)
            if day.isdecimal() and steps.since_s // DAY_S <= int(day) <= steps.until_s // DAY_S:
                with suppress(FileNotFoundError), (directory.root / owner / name).open("rb") as file:
                    yield from filter(None, map(_decoded, file))


def _decoded(line: bytes) -> Sample | None:
    match parse_json(line.rstrip(b"\0\n")):  # After a power loss, a file can end with zeros.
        case [int(at_s), str(key), float(cpu), int(used), int(limit), (float() | None) as disk, *_]:
            if all(0 <= figure < _FIGURE_MAX for figure in (cpu, used, limit, disk or 0)):
                return Sample(at_s, key, cpu, used, limit, disk)
    return None
