"""Flame graphs, and the load for the profile-guided build."""
