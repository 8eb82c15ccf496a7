"""Read and control a Linux host's processes, memory and files, for all runtimes."""
