"""The client side of a request: signing commands and sending a deploy with its images and files. No IO."""
