"""Stored data of format 1: its conversion, and the rules that its records were made with."""
