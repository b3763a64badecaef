"""The project under test. It runs as the package ``shop``, on the last release and on the working tree."""

SECRET_KEY = "for tests"
