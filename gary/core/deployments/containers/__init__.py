"""Run this node's slots: start and stop their containers, and keep its promises true."""
