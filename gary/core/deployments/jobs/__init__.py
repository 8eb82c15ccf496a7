"""Containers that run to completion: scheduled jobs, and the one-off containers of ``gary run``."""
