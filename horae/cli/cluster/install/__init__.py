"""Installing a cluster: founding it on one machine, and joining the others."""
