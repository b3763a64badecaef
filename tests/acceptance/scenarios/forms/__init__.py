"""The rules for the key of a form: double clicks, pages of errors, the Back button, and what their records keep."""
