"""Packages with only a file or two of tests, such as those for logins, GraphQL and tracing."""
