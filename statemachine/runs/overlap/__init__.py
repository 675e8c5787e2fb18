"""The overlap policy, and the runs that it holds back."""
