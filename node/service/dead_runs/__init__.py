"""The dead list: its service, and the loop that fills it after an upgrade."""
