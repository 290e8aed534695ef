"""Shared code of the Python tests and benchmarks. See tests/README.md.

Uses only the standard library, because the suites run in different virtual environments.
"""
