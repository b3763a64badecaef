"""What logs and counts tell of a request, and what stays out of them or is encrypted."""
