"""Code that was written against a released version keeps working."""
