"""Code for requests that involve sessions, pages with forms, or webhooks."""
