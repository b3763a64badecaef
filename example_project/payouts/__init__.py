"""Pays many payees: ``views`` saves a run and stages a task for each payout, and ``operations`` is that task.

It uses ``payouts`` for the database, and ``bank`` for the HTTP requests.
"""
