"""The transaction of a key: what commits with it, what is undone, and what happens when its database fails."""
