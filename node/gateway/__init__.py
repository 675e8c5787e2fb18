"""The member side of stateless workers."""
