"""Test helpers that search files, logs and processes for leaked secrets.

A secret is searched for as raw bytes, in hexadecimal, in base64 at any offset, and as Python and JSON would print it. A
leak is reported by the names of the secret and the place, never by its value.
"""

from __future__ import annotations

import base64
import json
import shutil
import sqlite3
import tempfile
import threading
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import msgpack

from gary.runtime.linux import processes as linux_processes
from gary.storage.sqlite import FILE_NAME

LENGTH_MIN = 12
"""A shorter secret could match by chance."""
LOOK_INTERVAL_S = 0.05

Secrets = Mapping[str, bytes]
Places = Mapping[str, bytes]


def assert_unseen(secrets: Secrets, places: Places) -> None:
    """Assert that no place contains any secret in any encoding."""
    assert secrets
    assert places
    names = {secret: name for name, secret in reversed(list(secrets.items()))}
    everything = b"\n".join(places.values())
    found = [
        f"{name} as {form} in {place}"
        for secret, name in names.items()
        for form, pattern in forms(secret).items()
        if pattern in everything
        for place, content in places.items()
        if pattern in content
    ]
    assert not found, "; ".join(found)


def forms(secret: bytes) -> dict[str, bytes]:
    """Return the encodings in which a secret might appear, by name."""
    assert len(secret) >= LENGTH_MIN
    found = {
        "raw bytes": secret,
        "hexadecimal": secret.hex().encode(),
        "HEXADECIMAL": secret.hex().upper().encode(),
        "Python bytes": repr(secret)[2:-1].encode(),
        "Python text": repr(secret.decode("latin-1"))[1:-1].encode("ascii", "backslashreplace"),
        "JSON text": json.dumps(secret.decode("latin-1"))[1:-1].encode(),
    }
    for offset in range(3):
        # Keep only the characters that do not depend on the surrounding bytes.
        coded = base64.b64encode(b"\0" * offset + secret + b"\0\0")
        whole = coded[(offset * 8 + 5) // 6 : (offset + len(secret)) * 8 // 6]
        found[f"base64 at {offset}"] = whole
        found[f"base64 for URLs at {offset}"] = whole.replace(b"+", b"-").replace(b"/", b"_")
    return found


def of_pem(name: str, pem: str) -> dict[str, bytes]:
    """Return the secrets in a PEM file: each line that is long enough, and the decoded bytes."""
    lines = [line for line in pem.strip().splitlines() if not line.startswith("-----")]
    coded = {f"{name}, line {number}": line.encode() for number, line in enumerate(lines) if len(line) >= LENGTH_MIN}
    return coded | {name: base64.b64decode("".join(lines))}


def records(state_dir: Path, table: str) -> dict[str, bytes]:
    """Return the records in ``table`` of an agent's database, whether or not the agent is running."""
    with tempfile.TemporaryDirectory() as copy:  # The agent holds a lock on the original.
        for file in state_dir.glob(f"{FILE_NAME}*"):
            shutil.copy(file, copy)
        with closing(sqlite3.connect(Path(copy) / FILE_NAME)) as database:
            return dict(database.execute("SELECT key, value FROM record WHERE kind = ?", (table,)).fetchall())


def unpacked(value: bytes) -> list[str]:
    """Decode a record that is a msgpack list."""
    found: list[str] = msgpack.unpackb(value)
    return found


def files_under(*directories: Path, but: Path) -> dict[str, bytes]:
    """Return the name and contents of every file under ``directories``, except those under ``but``."""
    return {
        str(file): str(file).encode() + b"\n" + file.read_bytes()
        for directory in directories
        for file in sorted(directory.rglob("*"))
        if file.is_file() and not file.is_relative_to(but)
    }


def processes(pid: int) -> dict[str, bytes]:
    """Return the command line and environment of ``pid`` and its descendants, as other processes can read them."""
    found = {}
    for each in [pid, *_descendants(pid)]:
        for name in ("cmdline", "environ"):
            with suppress(OSError):  # The process has exited.
                found[f"{name} of {each}"] = Path(f"/proc/{each}/{name}").read_bytes()
    return found


def _descendants(pid: int) -> list[int]:
    """Return all descendants of ``pid``."""
    all_pids = [int(entry.name) for entry in Path("/proc").iterdir() if entry.name.isdecimal()]
    parents = {each: status.parent for each in all_pids if (status := linux_processes.status(each)) is not None}
    found = [pid]
    for ancestor in found:  # The list grows during the loop.
        found += [each for each, parent in parents.items() if parent == ancestor]
    return found[1:]


@contextmanager
def watched(*pids: int) -> Iterator[dict[str, bytes]]:
    """Collect ``processes`` for all ``pids`` repeatedly while the ``with`` block runs."""
    seen: dict[str, bytes] = {}
    is_over = threading.Event()

    def watch() -> None:
        while not is_over.wait(LOOK_INTERVAL_S):
            for pid in pids:
                for place, content in processes(pid).items():
                    if content not in seen.get(place, b""):
                        seen[place] = seen.get(place, b"") + content

    watching = threading.Thread(target=watch, daemon=True)
    watching.start()
    try:
        yield seen
    finally:
        is_over.set()
        watching.join()
