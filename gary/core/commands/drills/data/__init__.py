"""The data of a drill: its host, its source, the room that it needs, and its sizes."""
