"""Members on slow volumes, slow networks and busy hosts."""
