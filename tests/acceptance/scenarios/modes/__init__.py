"""Work that one transaction does not hold: AT_MOST_ONCE mode, PHASED mode, and slow work under a lease."""
