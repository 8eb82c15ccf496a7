"""An image layer with MariaDB, from Debian's packages. Nothing is installed on this machine."""

from __future__ import annotations

import io
import tarfile

from tests.engines.debian_packages import suite
from tests.engines.releases import REPOSITORY, once

UNPACKED = REPOSITORY / "build" / "mariadb"
_PACKAGES = """mariadb-server-core mariadb-client-core libaio1 libbsd0 libc6 libcap2 libcrypt1 libedit2 libgcc-s1
    libgcrypt20 libgpg-error0 liblz4-1 liblzma5 libmd0 libncurses6 libnuma1 libpcre2-8-0 libssl3 libstdc++6 libsystemd0
    libtinfo6 liburing2 libzstd1 zlib1g"""
_IN_LAYER = ("lib", "lib64", "usr/lib/*-linux-gnu/*.so*", "usr/sbin/mariadbd", "usr/bin/mariadb", "usr/share/mysql")


def mariadb_layer() -> bytes:
    """Return the server, the client and their libraries. The first use downloads them. Raises ``CommandError``."""
    once(UNPACKED, _unpack)
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for path in sorted(path for pattern in _IN_LAYER for path in UNPACKED.glob(pattern)):
            archive.add(path, str(path.relative_to(UNPACKED)))
    return buffer.getvalue()


def _unpack() -> None:
    with suite("bookworm") as debian:
        debian.unpack(UNPACKED, *_PACKAGES.split())
