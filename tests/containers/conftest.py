"""Only `tools/check --all containers`, which builds the image, runs these tests."""

import os

collect_ignore_glob = [] if "STREAMING_IMAGE" in os.environ else ["test_*.py"]
