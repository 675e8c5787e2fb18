"""The fuzzer's checkers, which compare what the API and the receivers showed with the model."""
