"""Read the body of a request for its fingerprint, and leave all of it to the view."""
