"""The nftables and iptables rules of private networks and ingress ports."""
