"""Only `tools/check --all docker`, which starts the engine, runs these tests."""

import os

collect_ignore_glob = [] if os.environ.get("CONTAINER_ENGINE") == "docker" else ["test_*.py"]
