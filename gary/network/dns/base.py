"""What the agent and the DNS server's process share, so that the agent does not load the server."""

from collections.abc import Mapping, Sequence

PORT = 53
COUNTERS = ("answered", "forwarded", "failed", "refused", "dropped")
"""The names of the DNS query counters. Servers of different versions share them by position, so add new ones last."""

Addresses = Mapping[str, Sequence[str]]
"""Maps DNS names to their IP addresses."""
ClientRow = tuple[Addresses, Sequence[str], Sequence[str], bool]
"""The DNS settings of one container: the fields of ``Client`` after its address."""
NetworkRow = tuple[str, str, str, bool, Addresses, Mapping[str, str], Mapping[str, ClientRow]]
"""The DNS data of one ``PrivateNetwork``: its id, bridge, addresses, is_internal, names, hosts and clients."""
Table = tuple[str, list[NetworkRow]]
"""The DNS server's data: the search domain and the networks. It has only built-in types, so ``marshal`` can send it."""
