"""The gateway: the part of a member to which workers connect."""
