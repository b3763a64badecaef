"""The released commits, taken from git."""

import shutil
import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]

# For each format of the stored data, a released commit that writes it.
FORMATS = {
    1: "8fb5c2683d3ecaaef25f78e8c7f5fbe6391d18ea",
    2: "bc656de47427c17a6cd49a0c0eaed8ad72a793d8",
    3: "55e498db6cddec24b91ea4c9b6fa6ab4279e5bf1",
}


def export(commit: str, folder: Path) -> Path:
    """Write the files of the commit into the folder, and return the folder."""
    if not shutil.which("git"):
        raise RuntimeError(f"The release {commit} is taken from git, which is not installed.")
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        raise RuntimeError(
            f"git cannot export the release {commit}: {archive.stderr.decode().strip()}\n"
            "This needs a clone with its history. In a shallow clone, run `git fetch --unshallow`."
        )
    folder.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "-xf", "-"], cwd=folder, input=archive.stdout, check=True)
    return folder
