"""The SWIM membership protocol, without IO. Start at ``swim``."""
