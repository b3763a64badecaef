"""Find the files of a multipart form that Django's parser can read in only one way. It is slow for each part."""

import re

from django.http import HttpRequest

_PLAIN_FILE = re.compile(
    rb'\r\nContent-Disposition: form-data; name="(?P<field>[\w.\[\]-]{1,200})"; filename="(?P<name>[\w.()+ -]{1,255})"'
    rb"\r\nContent-Type: (?P<type>[\w.+/-]{1,200})\r\n\r\n(?P<content>.*)\r\n",
    re.DOTALL,
)


def boundary_of(request: HttpRequest) -> bytes:
    return f"--{(request.content_params or {}).get('boundary', '')}".encode(errors="replace")


def take_out_files(request: HttpRequest, chunk: bytes) -> tuple[bytes, list[re.Match[bytes]]]:
    """Return a form, or any piece of it, without the plain files that it has in full. Also return these files."""
    boundary = boundary_of(request)
    parts = chunk.split(boundary)
    # The first and the last part lack one of their boundaries, so they may be incomplete.
    files = {place: file for place in range(1, len(parts) - 1) if (file := _PLAIN_FILE.fullmatch(parts[place]))}
    return boundary.join(part for place, part in enumerate(parts) if place not in files), list(files.values())
