"""The behaviour that only the log of cluster version 7 needs. Each function has one caller, behind a version guard."""
