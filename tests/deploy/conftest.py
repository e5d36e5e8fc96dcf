"""Leaves these tests to `tools/check --all deploy`, whose environment has dependencies that tools/check lacks."""

from importlib.util import find_spec

collect_ignore_glob = [] if find_spec("helm_python") and find_spec("kubernetes_validate") else ["test_*.py"]
