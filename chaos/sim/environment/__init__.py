"""The environment of simulated hosts: virtual time, the network, disks and targets."""
