"""A project with two admin sites, for processes that have imported none of the package's pages yet."""
