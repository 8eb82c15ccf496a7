"""The effects and requests with which the core asks its driver for IO."""
