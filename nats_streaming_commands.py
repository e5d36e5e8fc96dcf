"""The entry points of the installed commands (O887).

The commands inherit the PYTHONPATH of the program that starts them, such as an application's test suite. A `server.py`
or `store/` there would replace this project's package, so the path is reordered first, in a module with a unique name.
"""

# ruff: noqa: PLC0415  the imports must follow the reordering

import os
import sys


def server() -> int:
    _search_python_path_last()
    from server.cli.main import main

    return main()


def admin() -> None:
    _search_python_path_last()
    from server.admin.main import main

    main()


def pub() -> int:
    _search_python_path_last()
    from server.commands.pub import main

    return main()


def sub() -> int:
    _search_python_path_last()
    from server.commands.sub import main

    return main()


def bench() -> int:
    _search_python_path_last()
    from server.commands.bench import main

    return main()


def _search_python_path_last() -> None:
    """Move PYTHONPATH's directories to the end of the search path, except the one in which this project is installed.

    They are not removed, because some installations provide the dependencies through them.
    """
    if text := os.environ.get("PYTHONPATH"):
        inherited = set(map(os.path.abspath, text.split(os.pathsep)))
        inherited.discard(os.path.dirname(__file__))  # noqa: PTH120  pathlib would be imported from the old path
        sys.path.sort(key=inherited.__contains__)
