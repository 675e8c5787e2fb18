"""The services that administer the whole cluster."""
