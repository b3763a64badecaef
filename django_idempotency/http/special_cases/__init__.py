"""What only some requests need: sessions, pages with forms, and webhooks. Others never come here."""
