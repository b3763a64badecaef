"""Workers of gunicorn that are killed at named points, and connections that are cut before the response arrives."""
