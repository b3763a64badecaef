"""``python -m example_project.conda_forge`` installs a program for the demo or the tests."""

import runpy

if __name__ == "__main__":
    runpy.run_module("example_project.demo.conda_forge", run_name="__main__", alter_sys=True)
