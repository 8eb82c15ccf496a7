"""Validate the address of a restic repository, and the secret with its password and credentials. No IO.

Both come from a Compose file, and restic runs as root. So only backends and variables that cannot name a program or a
file of the host are accepted. No error repeats a value of the secret, or an address that may contain a password.
"""

from __future__ import annotations

import posixpath
import re
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from gary.spec.backups import Backup
from gary.spec.files import File, FileKind, Payload
from gary.spec.limits import INLINE_BYTES_MAX
from gary.spec.model import Spec

PASSWORD: Final = "RESTIC_PASSWORD"
SSH_KEY: Final = "SSH_PRIVATE_KEY"
SSH_HOSTS: Final = "SSH_KNOWN_HOSTS"
CERTIFICATE: Final = "CA_CERTIFICATE"

_HOST: Final = r"(?:[A-Za-z0-9](?:[A-Za-z0-9._-]{0,251}[A-Za-z0-9])?|\[[0-9A-Fa-f:.]{2,45}\])"
_NAME: Final = r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,63}"
_USER: Final = rf"{_NAME}(?:@{_NAME})?"
"""A user may have a domain. As in restic, the host follows the last ``@``."""
_PATH: Final = r"[A-Za-z0-9_./+=,~-]{1,1024}"
_S3: Final = re.compile(rf"s3:(?:https?://|//)?{_HOST}(?::[0-9]{{1,5}})?/[A-Za-z0-9]{_PATH}")
_SFTP: Final = (
    re.compile(rf"sftp://(?P<user>{_USER})@(?P<host>{_HOST})(?::(?P<port>[0-9]{{1,5}}))?/{_PATH}"),
    re.compile(rf"sftp:(?P<user>{_USER})@(?P<host>(?!\[){_HOST})(?P<port>):{_PATH}"),
)
_SYSTEM_DIRECTORY: Final = re.compile(r"/(?:(?:bin|boot|dev|etc|lib\w*|proc|run|sbin|sys|usr)(?:/.*)?)?")
_ASSIGNMENT: Final = re.compile(
    r"""[ \t]*(?:export[ \t]+)?(\w+)=(?:"([^"]*)"[ \t]*|'([^']*)'[ \t]*|((?!["'])[^\n]*))(?:\n|\Z)"""
)
_COMMENT: Final = re.compile(r"[ \t]*(?:#[^\n]*)?(?:\n|\Z)")


class Backend(StrEnum):
    DIRECTORY = "directory"
    S3 = "S3"
    SFTP = "SFTP"


_REQUIRED: Final = {
    Backend.DIRECTORY: (PASSWORD,),
    Backend.S3: (PASSWORD, "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"),
    Backend.SFTP: (PASSWORD, SSH_KEY, SSH_HOSTS),
}
"""Without keys, restic would use the credentials of the host."""
_OPTIONAL: Final = {Backend.S3: ("AWS_SESSION_TOKEN", "AWS_DEFAULT_REGION", CERTIFICATE)}
_VARIABLES: Final = tuple(dict.fromkeys(name for names in (*_REQUIRED.values(), *_OPTIONAL.values()) for name in names))


@dataclass(frozen=True, slots=True)
class Repository:
    """A valid repository address, with the variables of its secret that apply to its backend."""

    address: str
    variables: tuple[tuple[str, str], ...] = field(repr=False)

    @property
    def backend(self) -> Backend:
        return backend_of(self.address)


def backend_of(address: str) -> Backend:
    """Return the backend of a repository address. Raises ``ValueError`` if the address is not allowed."""
    if address.startswith("/") and address.isprintable():
        if address.startswith("//") or posixpath.normpath(address) != address:
            raise ValueError("invalid repository: expected a path without '.', '..', and doubled or trailing slashes")
        if _SYSTEM_DIRECTORY.fullmatch(address):
            raise ValueError(f"invalid repository {address[:64]!r}: it is a system directory of the host")
        return Backend.DIRECTORY
    if _S3.fullmatch(address):
        return Backend.S3
    if any(pattern.fullmatch(address) for pattern in _SFTP):
        return Backend.SFTP
    raise ValueError(
        "invalid repository: expected an absolute path, s3:[https://]HOST[:PORT]/BUCKET[/PATH], sftp:USER@HOST:PATH "
        "or sftp://USER@HOST[:PORT]/PATH, without a password"
    )


def checked_address(address: str) -> str:
    """Return ``address``. Raises ``ValueError`` if it is not allowed."""
    backend_of(address)
    return address


def ssh_destination(address: str) -> tuple[str, str, int]:
    """Return the user, host and port of a valid SFTP address."""
    (found,) = filter(None, (pattern.fullmatch(address) for pattern in _SFTP))
    return found["user"], found["host"].strip("[]"), int(found["port"] or 22)


def secret_file(name: str, *, external: str = "", value: bytes | None = None) -> File:
    """Return the ``secret`` of an application's backup settings."""
    payload = None if value is None else Payload.of(value)
    return File(FileKind.SECRET, name, f"/{name}", payload=payload, external=external)


def restore_source(spec: Spec | None) -> Backup | None:
    """Return the settings of the repository from which ``spec`` is restored."""
    return None if spec is None else (spec.restore and spec.restore.source) or spec.backup


def repository(address: str, secret: bytes) -> Repository:
    """Combine an address with the ``NAME=VALUE`` lines of its secret. Raises ``ValueError`` if either is invalid."""
    backend, found = backend_of(address), _variables(secret)
    if missing := [name for name in _REQUIRED[backend] if not found.get(name)]:
        raise ValueError(f"invalid backup secret: the {backend} repository needs {' and '.join(missing)}")
    used = (*_REQUIRED[backend], *_OPTIONAL.get(backend, ()))
    return Repository(address, tuple((name, found[name]) for name in used if found.get(name)))


def _variables(secret: bytes) -> dict[str, str]:
    """Parse ``NAME=VALUE`` lines. A value is taken literally. In quotes, it may span several lines."""
    if len(secret) > INLINE_BYTES_MAX or b"\0" in secret:
        raise ValueError(f"invalid backup secret: expected text of at most {INLINE_BYTES_MAX} bytes")
    try:
        text = secret.decode("utf-8-sig").replace("\r\n", "\n")
    except UnicodeDecodeError:
        raise ValueError("invalid backup secret: expected UTF-8 text") from None
    found, position = {}, 0
    while position < len(text):
        match = _COMMENT.match(text, position) or _ASSIGNMENT.match(text, position)
        if match is None or (match.lastindex and match[1] not in _VARIABLES):
            line = text.count("\n", 0, position) + 1
            raise ValueError(
                f"invalid backup secret: line {line} is not NAME=VALUE with one of {', '.join(_VARIABLES)}"
            )
        if match.lastindex:
            found[match[1]] = match[2] or match[3] or (match[4] or "").strip()
        position = match.end()
    return found
