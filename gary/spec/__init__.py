"""The canonical spec of an application: the result of fully resolving its Compose files.

A spec consists of plain immutable values (``model``). Equivalent Compose files give equal specs. ``encode`` returns a
spec's canonical bytes (msgpack, with sorted keys and without defaults). ``decode`` accepts any bytes, and returns a
spec or raises ``SpecError``. ``to_json`` and ``from_json`` do the same for the JSON form in the API. ``fingerprint``
and the module ``changes`` compare specs.

The nodes of one deployment may run different versions of Gary. So the format grows only by new service keys or
top-level keys, each with a default that keeps the earlier behaviour. An older version preserves the keys that it cannot
read (``unread``).
"""

from typing import TYPE_CHECKING

from gary.model.image_pins import Origin, Pin, Variant
from gary.spec.backups import Backup, BackupMethod, BackupPart, DumpRecipe, PartKind, Restore, Retention
from gary.spec.files import File, FileKind, Payload
from gary.spec.host_data import has_home, is_choosy, sources
from gary.spec.limits import DEFAULT_NETWORK, REPLICAS_MAX, RESILIENCE_MAX, SERVICES_MAX, SIZE_BYTES_MAX
from gary.spec.model import (
    Alias,
    Condition,
    Constraint,
    Dependency,
    Device,
    DeviceRequest,
    EndpointMode,
    FailureAction,
    Healthcheck,
    Hook,
    Mode,
    Mount,
    MountType,
    Network,
    NewDirectory,
    Order,
    Partition,
    Port,
    PullPolicy,
    Resources,
    RestartCondition,
    RestartPolicy,
    RuntimeName,
    Service,
    Spec,
    SpecError,
    Ulimit,
    Update,
)
from gary.spec.networks import needs_network, shared_network
from gary.spec.replication import Replicate
from gary.spec.restarts import restarted, with_restarts_of
from gary.spec.schedules import TimeZone
from gary.spec.templates import has_template, on_host

__all__ = [
    "DEFAULT_NETWORK",
    "REPLICAS_MAX",
    "RESILIENCE_MAX",
    "SERVICES_MAX",
    "SIZE_BYTES_MAX",
    "Alias",
    "Backup",
    "BackupMethod",
    "BackupPart",
    "Condition",
    "Constraint",
    "Dependency",
    "Device",
    "DeviceRequest",
    "DumpRecipe",
    "EndpointMode",
    "FailureAction",
    "File",
    "FileKind",
    "Healthcheck",
    "Hook",
    "Mode",
    "Mount",
    "MountType",
    "Network",
    "NewDirectory",
    "Order",
    "Origin",
    "PartKind",
    "Partition",
    "Payload",
    "Pin",
    "Port",
    "PullPolicy",
    "Replicate",
    "Resources",
    "RestartCondition",
    "RestartPolicy",
    "Restore",
    "Retention",
    "RuntimeName",
    "Service",
    "Spec",
    "SpecError",
    "TimeZone",
    "Ulimit",
    "Update",
    "Variant",
    "decode",
    "encode",
    "fingerprint",
    "from_json",
    "from_stored_json",
    "has_home",
    "has_template",
    "is_choosy",
    "needs_network",
    "on_host",
    "pin_from_json",
    "pin_to_json",
    "restarted",
    "shared_network",
    "sources",
    "to_json",
    "with_restarts_of",
]

if TYPE_CHECKING:
    from gary.spec.codec import (
        decode,
        encode,
        fingerprint,
        from_json,
        from_stored_json,
        pin_from_json,
        pin_to_json,
        to_json,
    )
else:

    def __getattr__(name: str) -> object:
        """Import the codec on first use. It loads the schema and all checks, which ``gary ps`` does not need."""
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from gary.spec import codec

        return globals().setdefault(name, getattr(codec, name))
