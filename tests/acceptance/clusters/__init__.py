"""Tests on clusters of real servers, which they start themselves."""
