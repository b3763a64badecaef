"""django-tenants and django-pgschemas, and the projects that their tests start."""
