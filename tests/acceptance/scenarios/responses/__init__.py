"""What a view returns or raises: how it is rendered, recorded and replayed."""
