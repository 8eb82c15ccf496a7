"""What a deployment's document says about its replicated groups."""
