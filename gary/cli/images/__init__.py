"""What ``gary deploy`` does about images where it is typed: it builds them, finds logins, and sends them."""
