"""The agent's process, which performs the effects of the core. ``io_handlers`` lists the handler of each request."""
