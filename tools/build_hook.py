"""A hatchling build hook that compiles the C modules, records the Git commit and adds the spare NATS library."""

import base64
import hashlib
import importlib.metadata
import runpy
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

LIBRARY = "asyncio-nats-client"


def spare_library() -> dict[str, str]:
    """Map the library's modules and licence to their paths in the wheel. server/nats/library.py explains the copy."""
    files = {}
    for file in importlib.metadata.files(LIBRARY) or ():
        if file.suffix == ".py" or file.name == "LICENSE":
            digest = base64.urlsafe_b64encode(hashlib.new(file.hash.mode, file.read_binary()).digest())
            if digest.decode().rstrip("=") != file.hash.value:
                raise RuntimeError(f"{file} of {LIBRARY} was overwritten: reinstall it, or build with isolation")
            files[str(file.locate())] = f"nats_streaming_spare/{file if file.suffix else file.name}"
    return files


class BuildHook(BuildHookInterface):
    """Adds the generated files to a wheel or source archive. hatchling defines the signatures of the public methods."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Generate the files in a temporary directory, and include them in the build."""
        self._scratch = tempfile.TemporaryDirectory()
        scratch = Path(self._scratch.name)
        is_editable = version == "editable"
        names = [] if is_editable else self._record_commit(scratch)
        if self.target_name == "wheel" and (modules := self._compile(scratch, is_in_place=is_editable)):
            names += modules
            build_data.update(infer_tag=True, pure_python=False)
        build_data["force_include"].update({str(scratch / name): name for name in names})
        if self.target_name == "wheel":
            build_data["force_include"].update(spare_library())
        if self.target_name == "wheel" and not is_editable:  # for `stan-admin manual`
            build_data["force_include"][str(Path(self.root, "docs", "operate"))] = "server/admin/pages"

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:  # noqa: ARG002
        """Remove the temporary directory."""
        self._scratch.cleanup()

    def _record_commit(self, scratch: Path) -> list[str]:
        """Write the commit file, unless the commit is unknown. A source archive has no `.git`, but has the file."""
        names = runpy.run_path(str(Path(self.root, "server", "version.py")))
        commit = names["checked_out"](Path(self.root))
        if not commit:
            return []
        name = f"server/{names['COMMIT_FILE']}"
        (scratch / "server").mkdir()
        (scratch / name).write_text(f"{commit}\n")
        return [name]

    def _compile(self, scratch: Path, *, is_in_place: bool) -> list[str]:
        """Compile all modules or none, and return the files in `scratch` that belong in the wheel."""
        root = Path(self.root)
        c_modules = runpy.run_path(str(root / "tools" / "c_modules.py"))
        try:
            if not is_in_place:
                return c_modules["build"](root, scratch)
            c_modules["build_in_place"](root)
        except c_modules["CompileError"] as error:
            self.app.display_warning(c_modules["warning"](error))
        return []
