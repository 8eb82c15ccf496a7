"""``make release-check``: the parts of ``make soak``, with only a sample of the cases that repeat a test of CI."""
