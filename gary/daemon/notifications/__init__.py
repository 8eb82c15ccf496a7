"""Send notifications."""
