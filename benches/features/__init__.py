"""The cost of single features."""
