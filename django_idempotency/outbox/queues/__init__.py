"""A module for each queue, which packs its tasks into rows, and turns those into messages."""
