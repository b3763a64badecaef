"""The only traces that Django Ninja leaves on a function. They are also looked for where Ninja is not installed."""

OF_OPERATION = "_ninja_operation"
OF_CONTROLLER = "OPERATION_ENDPOINT_KEY"  # Ninja Extra
