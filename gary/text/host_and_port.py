"""Split and join addresses of the form ``HOST:PORT``."""

from __future__ import annotations


def split_address(text: str) -> tuple[str, int]:
    """Split ``host:port`` or ``[ipv6]:port`` into host and port. Raises ``ValueError`` if the address is invalid."""
    host, colon, port = text.rpartition(":")
    if not colon or not host:
        raise ValueError(f"invalid address {text!r}: expected HOST:PORT")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        raise ValueError(f"invalid address {text!r}: put an IPv6 address in brackets, as in [{host}]:{port}")
    if not port.isascii() or not port.isdigit() or not 1 <= int(port) <= 65535:
        raise ValueError(f"invalid address {text!r}: the port must be a number from 1 to 65535")
    return host, int(port)


def join_address(host: str, port: int) -> str:
    """Format an address as ``host:port``, or as ``[host]:port`` for IPv6."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
