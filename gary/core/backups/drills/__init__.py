"""Remove the instance of a drill and its restored data."""
