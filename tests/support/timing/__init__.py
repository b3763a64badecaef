"""Threads, pauses and clocks: who acts when, and how a test waits for it."""
