"""Scripts that build a wheel and a Debian package from a checkout. Neither the agent nor the CLI imports this."""
