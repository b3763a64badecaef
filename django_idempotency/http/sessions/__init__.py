"""What a protected request does to its session: saving it, guests, logins and failed logins."""
