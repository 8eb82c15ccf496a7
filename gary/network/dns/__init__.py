"""The DNS server for containers. It runs as a separate process, so lookups work while the agent is down.

``supervisor`` runs in the agent. The other modules run in the server's process, which must use little memory. They
import only each other and a few light modules, not ``asyncio``, ``typing`` or ``json``.
"""
