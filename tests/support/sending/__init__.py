"""Ways to send a request, and bodies and values to send."""
