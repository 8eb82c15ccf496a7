"""What a deployment's document says about its drills."""
