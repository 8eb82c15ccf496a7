"""The DNS server for containers. It is a process of its own, so lookups work while the agent is down.

``supervisor`` is the agent's side. The other modules run in the server's process, which has to stay small: they import
only each other and a few light modules of the standard library. That excludes ``asyncio``, ``typing`` and ``json``.
"""
