"""The canonical spec: what a Compose file comes down to once everything in it has been resolved.

Immutable, plain values (``model``). Two files that mean the same give equal specs. ``encode`` gives the one byte string
of a spec (msgpack, sorted keys, defaults left out), ``decode`` accepts any bytes and gives a spec or ``SpecError``. The
same holds for the JSON form of the API (``to_json``, ``from_json``). ``changes``, ``fingerprint`` and ``scaled``
compare and vary specs.

Members of one deployment may run different versions of Gary. So a spec grows by new keys of a service or of the whole,
each with a default that means what was before. What an older Gary cannot read it keeps (``unread``), and
``needed_format`` says which one can read all.
"""

from gary.spec.changes import Action, Change, changes, scaled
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
from gary.spec.data import has_home, is_choosy, sharing, sources
from gary.spec.files import File, FileKind, Payload
from gary.spec.formats import needed_format, needs, within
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
from gary.spec.pins import Origin, Pin, Variant
from gary.spec.restarts import restarted, with_restarts_of
from gary.spec.templates import has_template, on_host

__all__ = [
    "DEFAULT_NETWORK",
    "REPLICAS_MAX",
    "RESILIENCE_MAX",
    "SERVICES_MAX",
    "SIZE_BYTES_MAX",
    "Action",
    "Alias",
    "Change",
    "Condition",
    "Constraint",
    "Dependency",
    "Device",
    "DeviceRequest",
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
    "Partition",
    "Payload",
    "Pin",
    "Port",
    "PullPolicy",
    "Resources",
    "RestartCondition",
    "RestartPolicy",
    "RuntimeName",
    "Service",
    "Spec",
    "SpecError",
    "Ulimit",
    "Update",
    "Variant",
    "changes",
    "decode",
    "encode",
    "fingerprint",
    "from_json",
    "from_stored_json",
    "has_home",
    "has_template",
    "is_choosy",
    "needed_format",
    "needs",
    "needs_network",
    "on_host",
    "pin_from_json",
    "pin_to_json",
    "restarted",
    "scaled",
    "shared_network",
    "sharing",
    "sources",
    "to_json",
    "with_restarts_of",
    "within",
]
