"""`horae bench random`: draw a workload from a seed, run it on real nodes, and check its delivery."""
