"""What a second instance of an application, a drill or a duplicate, may have of its original. No IO."""
