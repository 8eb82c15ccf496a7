"""Parse the addresses in ``--host`` and ``GARY_HOST``. No IO."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from gary.cli.exit_codes import BadInput
from gary.system.default_paths import KEY_SOCKET_NAME, ROOT_STATE_DIR, SHARED_SOCKET, SOCKET_NAME, SOCKET_PATH_BYTES_MAX

SCHEME: Final = "ssh://"
STANDARD_SOCKETS: Final = (
    str(SHARED_SOCKET),
    str(ROOT_STATE_DIR / SOCKET_NAME),
    str(SHARED_SOCKET.with_name(KEY_SOCKET_NAME)),
)

# No part may begin with "-" or have a character that is special to ssh or to the shell that runs a ProxyCommand.
_ADDRESS: Final = re.compile(
    r"(?:(?P<user>\w[\w.@+-]*)@)?"
    r"(?:(?P<name>\w[\w.+-]*)|\[(?P<ipv6>[0-9A-Fa-f:.]+)\])"
    r"(?::(?P<port>[0-9]{1,5}))?"
    r"(?P<socket>/[\w./@+=-]*)?"
)


@dataclass(frozen=True, slots=True)
class SshAddress:
    """A host, as the user has ``written`` it. The configuration of ``ssh`` decides a missing ``user`` or ``port``.

    ``sockets`` are the paths at which the host's agent may listen, in the order in which they are tried.
    """

    written: str
    name: str
    user: str | None
    port: int | None
    sockets: tuple[str, ...]

    @property
    def machine(self) -> tuple[str, int | None]:
        """What two addresses have in common if they differ only in the user or the socket."""
        return self.name, self.port

    @property
    def arguments(self) -> list[str]:
        """The arguments of ``ssh`` that select the host. Only the remote command may follow them."""
        port = ["-p", str(self.port)] if self.port else []
        return [*port, "--", f"{self.user}@{self.name}" if self.user else self.name]


def parse_addresses(values: Sequence[str]) -> list[SshAddress]:
    """Return the addresses in ``values``, each a list that is separated by commas. Raises ``BadInput``."""
    return [_parse(text) for text in dict.fromkeys(part.strip() for value in values for part in value.split(","))]


def parse_destinations(values: Sequence[str]) -> list[SshAddress]:
    """Like ``parse_addresses``, but as for ``ssh``, the scheme and the brackets around an IPv6 address are optional."""
    return parse_addresses(
        [part if "//" in part else _with_scheme(part) for value in values for part in value.split(",")]
    )


def _with_scheme(destination: str) -> str:
    user, at, host = destination.rpartition("@")
    return f"{SCHEME}{user}{at}{f'[{host}]' if host.count(':') > 1 and '[' not in host else host}"


def _parse(text: str) -> SshAddress:
    if ":" in text.removeprefix(SCHEME).rpartition("@")[0].rpartition("//")[2]:
        raise BadInput(
            "invalid host: it must not contain a password", hint="use a key, or let ssh ask for the password"
        )
    match = _ADDRESS.fullmatch(text.removeprefix(SCHEME))
    if match is None or not text.startswith(SCHEME):
        hint = f"use {SCHEME}{text}" if match else f"for example, use {SCHEME}root@node-1"
        raise BadInput(f"invalid host {text!r}: expected {SCHEME}[USER@]HOST[:PORT][/SOCKET]", hint=hint)
    port, socket = int(match["port"]) if match["port"] else None, (match["socket"] or "").rstrip("/")
    if port is not None and not 1 <= port <= 65535:
        raise BadInput(f"invalid host {text!r}: the port must be a number from 1 to 65535")
    if len(socket.encode()) > SOCKET_PATH_BYTES_MAX:
        raise BadInput(f"invalid host {text!r}: the socket's path is longer than {SOCKET_PATH_BYTES_MAX} bytes")
    return SshAddress(
        text, match["name"] or match["ipv6"], match["user"], port, (socket,) if socket else STANDARD_SOCKETS
    )
