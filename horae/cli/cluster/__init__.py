"""The `horae cluster` commands. `group.py` lists them."""
