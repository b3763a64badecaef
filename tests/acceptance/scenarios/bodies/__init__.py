"""The body of a request: who reads it, forms, uploads, and the limits on input."""
