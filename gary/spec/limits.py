"""Size limits and name patterns for specs. The limits bound what one deployment can cost each node that stores it."""

from __future__ import annotations

import re
from typing import Final

SIZE_BYTES_MAX: Final = 1 << 20
SERVICES_MAX: Final = 256
MOUNTS_MAX: Final = 2048
"""The mounts of all services of an application together."""
REPLICAS_MAX: Final = 10_000
RESILIENCE_DEFAULT: Final = 3
RESILIENCE_MAX: Final = 128
"""At most 128 nodes can store a deployment's document."""

ITEMS_MAX: Final = 4096
"""The maximum number of entries in one list or map (arguments, variables, labels, ports, mounts)."""
UNIX_TIME_MAX_S: Final = 2**36
TEXT_MAX: Final = 131_072
"""The maximum length of a string. Linux does not accept a longer argument or environment variable."""
WORD_MAX: Final = 4096
"""The maximum length of a name-like string, such as an image, a path or a user."""
DEPTH_MAX: Final = 32
"""The maximum nesting depth of an unknown entry that a newer Gary version wrote."""
INLINE_BYTES_MAX: Final = 65_536
"""The maximum size of a payload that is stored inline in the spec."""

BACKUPS_KEPT_MAX: Final = 10_000
BACKUP_ID: Final = re.compile(r"[0-9a-f]{8}")
SNAPSHOT_ID: Final = re.compile(r"[0-9a-f]{8,64}")
SLOT: Final = re.compile(r"[a-z0-9][a-z0-9_-]{0,62}/[1-9][0-9]{0,8}")
VOLUME_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,254}")

OWNER_MAX: Final = (1 << 32) - 2
FILE_MODE_MAX: Final = 0o777
FILE_NAME: Final = re.compile(r"(?!\.\.?$)[A-Za-z0-9._-]{1,255}")
FILE_NAME_RULE: Final = "a name made of letters, digits, '.', '_' and '-'"

CPUS_MAX: Final = 65_536.0
BYTES_MAX: Final = 1 << 60
COUNT_MAX: Final = 1 << 31
SECONDS_MAX: Final = 366 * 86_400.0

NAME: Final = re.compile(r"[a-z0-9][a-z0-9_-]{0,62}")
NAME_RULE: Final = "1 to 63 characters of a-z, 0-9, _ and -, beginning with a letter or a digit"
RESERVED_SERVICES: Final = frozenset({"witness"})
"""Gary uses the slots ``witness/i`` itself, so no service may have this name."""

DEFAULT_NETWORK: Final = "default"
"""The private network of services that list no networks."""
NETWORKS_MAX: Final = 32
"""The maximum number of networks in one application."""
HOST_NAME: Final = re.compile(r"[A-Za-z0-9_]([A-Za-z0-9_.-]{0,251}[A-Za-z0-9_])?")
HOST_NAME_RULE: Final = (
    "a host name of 1 to 253 letters, digits, '_', '-' and '.', not beginning or ending with '-' or '.'"
)
PROTOCOLS: Final = ("tcp", "udp", "sctp")
COPIES_MAX: Final = 5
SNAPSHOT_INTERVAL_MIN_S: Final = 1.0
"""The bounds of ``copies`` and ``every`` in ``x-gary.replicate``."""
NETWORK_MODES: Final = ("bridge", "host", "none")
PORT_RANGE: Final = re.compile(r"[0-9]{1,5}-[0-9]{1,5}")
DIGEST: Final = re.compile(r"sha256:[0-9a-f]{64}")
MAC_ADDRESS: Final = re.compile(r"[0-9a-f]{2}(?::[0-9a-f]{2}){5}")
PROPAGATIONS: Final = ("private", "rprivate", "shared", "rshared", "slave", "rslave")
SELINUX_MODES: Final = ("z", "Z")
CREATE_HOST_PATH: Final = "create_host_path"
MOUNT_FLAG: Final = re.compile(r"[A-Za-z0-9_]{1,32}(?:=[^,\s]{1,255})?")
CAPABILITY: Final = re.compile(r"[A-Z0-9_]{1,64}")
VARIABLE: Final = re.compile(r"[^=\x00]{1,4096}")
CONSTRAINT_ATTRIBUTE: Final = re.compile(
    r"node\.(?:id|hostname|platform\.(?:os|arch))|(?:node|engine)\.labels\.[A-Za-z0-9._/-]{1,255}"
)
CONSTRAINT_ATTRIBUTE_RULE: Final = (
    "node.labels.NAME, node.id, node.hostname, node.platform.os, node.platform.arch or engine.labels.NAME"
)
TIME_ZONE: Final = re.compile(r"[A-Za-z][A-Za-z0-9_+/-]{0,63}")
