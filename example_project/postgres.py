"""``python -m example_project.postgres`` serves the demo's PostgreSQL."""

import runpy

if __name__ == "__main__":
    runpy.run_module("example_project.demo.postgres", run_name="__main__", alter_sys=True)
