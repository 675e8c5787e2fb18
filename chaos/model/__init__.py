"""The model of docs/concepts/policies.md, by which every harness judges ticks. Quoted titles are its sections."""
