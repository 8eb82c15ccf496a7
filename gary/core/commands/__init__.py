"""The agent's handlers for API commands, such as deploy, status, logs, join and doctor.

A command about a deployment is handled by a node that holds that deployment's document.
"""
