"""Keep replicated data and its snapshots in btrfs, usually in a disk image."""
