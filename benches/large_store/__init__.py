"""Stores beyond the page cache, and the memory of an idle member."""
