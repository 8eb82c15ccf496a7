"""The commands that deploy, change and remove an application, with their checks and plans."""
