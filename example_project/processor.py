"""``python -m example_project.processor`` serves the demo's fake card processor."""

import runpy

if __name__ == "__main__":
    runpy.run_module("example_project.demo.processor", run_name="__main__", alter_sys=True)
