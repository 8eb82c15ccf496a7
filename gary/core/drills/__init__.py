"""What the instance of a drill may have of its original. No IO."""
