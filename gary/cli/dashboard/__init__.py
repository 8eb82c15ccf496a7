"""The read-only web page of ``gary dashboard``. The command serves it, and asks an agent like any other command."""
