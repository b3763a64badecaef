"""Find records for a person, and describe them in words. The admin and the commands share this."""
