"""Predict what the loss of some nodes would do. No IO."""
