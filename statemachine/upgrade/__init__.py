"""The conversion of a state that an earlier release wrote. No other package knows the rows of those releases."""
