"""A project whose rows django-rls-tenants guards and django-pghistory audits."""
