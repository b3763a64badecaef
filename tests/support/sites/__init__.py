"""Settings, routes and views that tests serve, and the smallest projects around the package."""
