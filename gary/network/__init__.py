"""Private overlay networks, in which an application's containers reach each other by name across hosts."""
