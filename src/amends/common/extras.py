"""Builds the command that installs a missing extra."""

from __future__ import annotations

import json
import os
import re
import shlex
from typing import Any
from urllib.parse import unquote, urlsplit


def install_command(extra: str) -> str:
    """Return the pip command that adds an extra from the folder, wheel or repository that amends came from.

    amends is on no package index, where its bare name would find nothing, or another project.
    """
    from importlib import metadata  # it is slow to import, and only error messages need it

    try:
        origin = json.loads(metadata.distribution("amends").read_text("direct_url.json") or "{}")
    except (metadata.PackageNotFoundError, ValueError):
        origin = {}
    return shlex.join(["pip", "install", *_build_arguments(origin, extra)])


def _build_arguments(origin: dict[str, Any], extra: str) -> list[str]:
    url = origin.get("url", "")
    if vcs := origin.get("vcs_info"):
        url = re.sub(r"://(?!git@)[^/]*@", "://", url)  # a user name can be a token
        # Some releases of pip reject a repository's URL that has no host.
        url = re.sub(r"^file:///", "file://localhost/", url)
        folder = f"#subdirectory={origin['subdirectory']}" if "subdirectory" in origin else ""
        return [f"amends[{extra}] @ {vcs['vcs']}+{url}@{vcs['commit_id']}{folder}"]
    if url.startswith("file:") and os.path.exists(path := unquote(urlsplit(url).path)):
        return [*(["-e"] if origin.get("dir_info", {}).get("editable") else []), f"{path}[{extra}]"]
    return [f"/path/to/amends[{extra}]"]
