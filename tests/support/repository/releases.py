"""The released commits, taken from git."""

import shutil
import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]

# Oldest first. Programs that follow the docs of the latest must keep working.
# Do not rely on the version that an early commit reports: it is 0.2.0 in release 0.3.0, and 0.1.0 in those before it.
RELEASES = {
    "0.1.0": "bc656de47427c17a6cd49a0c0eaed8ad72a793d8",
    "0.2.0": "55e498db6cddec24b91ea4c9b6fa6ab4279e5bf1",
    "0.3.0": "6568860e77193f0d6f6d1dc08038a52d6f726518",
    "0.4.0": "c190d5583d631756bead94a7472c3748d0dae978",
    "0.5.0": "39ea996f69d178b752a97fda50aa05604686a0a3",
    "0.6.0": "eac8c6027cd59577aa127624bd9590cbca9b3dee",
    "0.7.0": "8b3a0235399376d221bdfe5b2646a4087b728a53",
    "0.8.0": "684372d42b3e6529e33bfa8d59d28f2a143f4480",
    "0.9.0": "a2398300636feaf6c3ecfdd357d68141607945b9",
    "1.0.0": "b4daebd75b03e2d19bbfb6c5b80f534b859e5cc2",
    "2.0.0": "e5981286315971cb6678a97188ba8e317987973a",
    "3.0.0": "6ce476604d1f296ff05cbae1db73e9a608109853",
    "4.0.0": "2fd09a473bece0a543e21246df1b4c2d85f21718",
    "5.0.0": "9c063617418dc047c679d870d971759cf6b18468",
    "5.1.0": "d58374a06d7d28f22148703384e723b09216d7cb",
}
LATEST_RELEASE = list(RELEASES.values())[-1]

# For each format of the stored data, a commit that writes it. Several releases may share a format.
# The records of each must open. Only workers of the latest release run beside today's.
FORMATS = {
    1: "8fb5c2683d3ecaaef25f78e8c7f5fbe6391d18ea",  # It comes before 0.1.0.
    2: RELEASES["0.1.0"],
    3: RELEASES["0.2.0"],
    4: RELEASES["0.3.0"],
    5: RELEASES["0.4.0"],
    6: RELEASES["0.5.0"],
    7: "e78c7191984999433ce4ad11d44a5988a4ac032a",  # It comes before 0.6.0, and reports the version 0.5.0.
    8: RELEASES["1.0.0"],
    9: RELEASES["2.0.0"],
    10: RELEASES["3.0.0"],
    11: RELEASES["4.0.0"],
    12: RELEASES["5.0.0"],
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
