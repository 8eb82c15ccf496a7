"""Images and blobs without bytes: what registries and hosts have, and how it gets from one to the other."""
