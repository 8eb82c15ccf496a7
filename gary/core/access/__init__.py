"""Which nodes and keys are trusted, what a key may do, and the secrets that applications share."""
