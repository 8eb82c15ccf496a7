"""Keep a copy of a node's disk from running as that node while the original exists.

A copy has the node's key, so peers cannot tell the two apart. The copy has to find out itself:

- The disk records where the agent last ran (``location``).
- After a reboot or in another place, the agent first looks for another process with its id (``start_check``).
- If it finds none, it starts, and gives way if the original turns up at the old address (``original_watch``).

Only a sign of life from a process with the same key makes a host a clone. Addresses and hardware decide how long to
look, and which of two hosts gives way.
"""
