"""Races between real processes and connections, arranged by handshakes instead of sleeping."""
