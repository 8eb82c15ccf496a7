"""The agent's logic, without IO. Start at ``agent``."""
