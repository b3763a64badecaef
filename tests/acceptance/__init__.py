"""The promise as a project meets it: whole requests, races, kills, brokers, browsers and clusters."""
