"""Commands, replies, events and their encoding."""
