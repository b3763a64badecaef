"""Uses of other packages' undocumented names, each with its reason. One module, or folder, for each package."""
