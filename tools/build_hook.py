"""A hatchling build hook that records the Git commit in each wheel and source archive. See pyproject.toml."""

import runpy
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class CommitHook(BuildHookInterface):
    """Adds a commit file to the `server` package, unless the commit is unknown or the source archive has the file."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Write the commit to a temporary file, and include that file in the build."""
        names = runpy.run_path(str(Path(self.root, "server", "version.py")))
        commit = names["checked_out"](Path(self.root))
        if commit and version != "editable":
            self._file().parent.mkdir(parents=True, exist_ok=True)
            self._file().write_text(f"{commit}\n")
            build_data["force_include"][str(self._file())] = f"server/{names['COMMIT_FILE']}"

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:  # noqa: ARG002
        """Remove the temporary file. hatchling defines the signature."""
        self._file().unlink(missing_ok=True)

    def _file(self) -> Path:
        return Path(self.directory, ".commit")
