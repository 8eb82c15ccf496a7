"""The identifiers, codes and errors that all layers share. No IO."""
