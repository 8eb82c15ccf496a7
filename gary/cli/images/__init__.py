"""The image steps of ``gary deploy`` on the user's machine: build, find registry credentials, and upload."""
