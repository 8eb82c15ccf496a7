"""Present simulation results in the terminal and as HTML pages."""
