"""What projects and records of format 1 need. A current project loads none of it to serve a request."""
