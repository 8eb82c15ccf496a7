"""Recognize a database by a file that only it writes, so that the name of its image does not matter. No IO."""

from __future__ import annotations

import re
from collections.abc import Iterable
from itertools import islice
from typing import Final

DATABASES_MAX: Final = 8
_SIGNS: Final = {
    "Redis": r"dump\.rdb|appendonly\.aof|appendonlydir/[^/]+",
    "PostgreSQL": r"global/pg_control",
    "MySQL": r"ibdata1|aria_log_control",
    "MongoDB": r"WiredTiger\.wt",
    "Mosquitto": r"mosquitto\.db",
    "etcd": r"member/snap/db",
    "InfluxDB": r"influxd\.bolt",
    "SQL Server": r"data/master\.mdf",
    "CouchDB": r"_dbs\.couch",
}
"""The paths by which each program is known, from the directory with its data."""


def databases_among(paths: Iterable[str]) -> dict[tuple[str, str], str]:
    """Return the program and the directory of the first databases among absolute ``paths``, each with one of those."""
    signs = list(filter(re.compile(f"/(?:{'|'.join(_SIGNS.values())})$").search, paths))
    found = {
        (program, match[1] or "/"): match[0]
        for program, known in _SIGNS.items()
        for match in map(re.compile(f"(.*?)/(?:{known})").fullmatch, signs)
        if match
    }
    return dict(islice(found.items(), DATABASES_MAX))
