"""When the nng transport replaces a connection that TCP keeps waiting, and how long it waits for a dial. No IO.

TCP doubles its retransmission timeout at every loss, so after a gap in the network a connection stays silent for up to
as long again. A connection is *stalled* once that timer has expired ``TIMEOUTS_MAX`` times in a row. The transport then
dials the peer again and again, and keeps the old connection meanwhile. Whichever works first carries the frames, so a
path that is merely congested costs one dial at most.

It dials twice a second. If a dial succeeds first, it resets the old connection and sends the unacknowledged frames
again. After ``GIVE_UP_S`` it drops them. From then on, the pings to dead members dial: every 1 to 2 s, or twice as
often while at least half of the members are dead.

The transport reads the retransmission state from Linux. Elsewhere, it replaces a connection whose send window has been
full for 5 s (probes) or 30 s (bulk).
"""

from __future__ import annotations

from typing import Final

TIMEOUTS_MAX: Final = 2
"""Reached after 0.6 s without an acknowledgement on a LAN, and later on a path with a longer round trip."""
CHECK_S: Final = 0.25
"""How often a connection with unacknowledged data is checked."""
WRITTEN_AFTER_S: Final = 1.0
"""nng writes on its own thread, so the kernel's state is taken to include a message only after this time."""
REPLACEMENTS_MAX: Final = 4
"""Maximum concurrent dials for the stalled connections of one lane, so that dead hosts leave room for other dials."""
GIVE_UP_S: Final = 30.0
"""After this time a stalled connection is closed and its peer is reported unreachable. Later frames dial as usual."""
HANDSHAKE_S_MAX: Final = 15.0
"""The longest time for a dial whose peer keeps responding."""

_PATIENCE_S_MIN: Final = 0.4
_PATIENCE_ROUND_TRIPS: Final = 3


def patience_s(round_trip_s: float) -> float:
    """Return how long to wait for the next response during a dial, on a path with this round-trip time."""
    return max(_PATIENCE_S_MIN, _PATIENCE_ROUND_TRIPS * round_trip_s)
