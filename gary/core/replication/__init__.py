"""Keep copies of services' data on other nodes, and start the services from a copy when their home node is lost.

Each piece of a group's state has one owner. Other code may read it, and changes it by telling the owner what has
happened. ``tests/test_architecture_of_replication.py`` rejects other writes, and lists the owner of each stored field.
It reads the source, so it misses a change through a local alias of a collection.

- The wait before a vote, and listening: ``VoteWait``.
- The stage of the live data (none, importing, starting, ready or released): ``failover/stages.py``, whose table lists
  the allowed transitions.
- What is stored and what is still being written: ``Participant``.
- The peers' reports: ``Peers``.
- Unsent messages, and the intent and scrub numbers in them: ``Outbox``.
- The lease and the fence: ``Lease``.
- The store's contents, its running request and its errors: ``LocalStore``.
- Operations: ``OperationQueue``. The snapshots that they hold: ``SnapshotHolds``.
- Elections and promotions: ``Candidacy``.
"""
