"""``gary doctor``: collects facts about a host, checks them, and reports each problem with a fix."""
