"""This package beside other packages."""
