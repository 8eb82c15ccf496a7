"""Authentication and authorization: keys, certificates, join invitations, signed commands and the trust ledger."""
