"""Container runtimes, such as Docker. ``base`` defines the interface and ``testing`` has its contract tests."""
