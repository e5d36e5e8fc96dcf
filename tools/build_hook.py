"""A hatchling build hook that compiles the C modules, records the Git commit and adds the spare NATS library."""

import hashlib
import importlib.metadata
import platform
import runpy
import sys
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

SPARE_PACKAGE = "nats_streaming_spare"
LIBRARY = "asyncio-nats-client"
LIBRARY_DIGEST = "a228d8d2e8f65c3574b2f262f726637aae7da3db867667153582150b14f9c376"
"""The result of `find nats -name '*.py' | LC_ALL=C sort | xargs sha256sum | sha256sum` in the pinned release."""


def spare_library() -> dict[str, str]:
    """Map the library's modules to their paths in the wheel. server/nats/library.py explains the copy.

    The modules are compared with a pinned digest, because nats-py installs a package of the same name over them.
    """
    files = importlib.metadata.files(LIBRARY) or ()
    modules = sorted((file for file in files if file.parts[0] == "nats" and file.suffix == ".py"), key=str)
    listing = "".join(f"{hashlib.sha256(file.read_binary()).hexdigest()}  {file}\n" for file in modules)
    if hashlib.sha256(listing.encode()).hexdigest() != LIBRARY_DIGEST:
        raise RuntimeError(f"{LIBRARY} was overwritten or is another version: reinstall it, or build with isolation")
    return {str(file.locate()): f"{SPARE_PACKAGE}/{file}" for file in modules}


class BuildHook(BuildHookInterface):
    """Adds the generated files to a wheel or source archive. hatchling defines the signatures of the public methods."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Generate the files in a temporary directory, and include them in the build."""
        if sys.version_info < (3, 15):  # pip reads requires-python only from the finished wheel
            sys.exit(
                f"Python 3.15 or newer is required, but this is Python {platform.python_version()}."
                ' See "Get Python 3.15" in docs/operate/install.md.'
            )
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
            build_data["force_include"][self._write_spare_licence(scratch)] = f"{SPARE_PACKAGE}/LICENSE"
        if self.target_name == "wheel" and not is_editable:  # for `stan-admin manual`
            root = Path(self.root)
            for page in (*root.glob("CHANGELOG.md"), *root.glob("docs/**/*.md")):
                build_data["force_include"][str(page)] = f"server/admin/pages/{page.relative_to(root).as_posix()}"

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

    def _write_spare_licence(self, scratch: Path) -> str:
        """Write the library's licence, which an installation may omit. It is ours without the empty first line."""
        licence = scratch / "LICENSE"
        licence.write_text(Path(self.root, "LICENSE").read_text(encoding="utf-8").removeprefix("\n"), encoding="utf-8")
        return str(licence)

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
