"""The benchmark of the whole design load at once: a large table, a burst in every minute, and its operators."""
