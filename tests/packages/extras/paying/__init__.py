"""A customer, the shops of the recipes and their banks, for the generated test that an order is paid once."""
