"""The same generated viewsets and clients on the latest release and on the checkout."""
