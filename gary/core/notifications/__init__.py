"""Tell people about problems of the cluster, through the receivers that an admin has added."""
