"""Read and write text: files, addresses, times and shell commands."""
