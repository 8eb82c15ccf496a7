"""``gary --host``: reach the agent of another machine through the user's ``ssh``."""
