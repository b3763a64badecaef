"""Every use of an undocumented name of another package, with its reason. One module, or folder, for each package."""
