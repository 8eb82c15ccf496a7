"""List what keeps a deployment from being ``whole``, and log changes."""
