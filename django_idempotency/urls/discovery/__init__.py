"""Find the views of a project and how they are protected, without a request."""
