"""The lease and election protocol of replicated data, and its records. It depends on no other part of the core."""
