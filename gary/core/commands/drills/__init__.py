"""``gary drill``: starts an isolated instance of an application from a copy or a backup, and judges it."""
