"""Admission under the overlap policy, and the runs that it holds back."""
