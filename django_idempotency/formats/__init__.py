"""Read what earlier formats have stored. Each module is imported only when such a record may be met."""
