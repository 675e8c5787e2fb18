"""Import jobs from other schedulers: one converter for each, and the code that previews and applies the results."""
