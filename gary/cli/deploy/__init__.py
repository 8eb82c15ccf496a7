"""The commands that deploy, change, stop and remove an application."""
