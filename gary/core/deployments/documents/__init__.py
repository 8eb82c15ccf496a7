"""The deployment's replicated document: its contents, and how it is validated, stored, replicated and compacted."""
