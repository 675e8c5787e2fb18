"""Schedule grammar: parsing, errors and suggested corrections."""
