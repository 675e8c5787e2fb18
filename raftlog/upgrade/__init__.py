"""The step in which the members agree on one state before they leave an old format. See "Upgrades" in DESIGN.md."""
