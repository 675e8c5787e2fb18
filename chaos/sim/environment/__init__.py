"""What simulated hosts run in: virtual time, the network, disks and targets."""
