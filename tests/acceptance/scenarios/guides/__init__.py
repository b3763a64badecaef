"""The views of the how-to guides, as they are printed there."""
