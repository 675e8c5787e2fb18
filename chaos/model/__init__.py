"""The model by which every harness judges jobs. A module quotes the pages that it names, or the policies page."""
