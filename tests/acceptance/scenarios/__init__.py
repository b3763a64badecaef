"""What a project's views do with a key, in a subfolder for each subject.

``test_table.py`` plays one table of behaviours for every kind of view. The other modules here are shared helpers.
"""
