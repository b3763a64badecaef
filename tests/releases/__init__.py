"""What earlier releases have named and stored."""
