"""Validates objects against the Kubernetes schemas that are bundled with kubernetes-validate."""

from collections.abc import Sequence
from typing import Any, Final

import kubernetes_validate

VERSION: Final = "1.30"
"""The Kubernetes version whose schemas are used."""

FOREIGN: Final = ("ServiceMonitor",)
"""Kinds of operators, for which there is no schema here."""


def complaints(objects: Sequence[dict[str, Any]]) -> list[str]:
    """The errors that Kubernetes would report, including unknown fields. There is at most one per object."""
    found = []
    for one in objects:
        if one["kind"] in FOREIGN:
            continue
        try:
            kubernetes_validate.validate(one, VERSION, strict=True)
        except kubernetes_validate.ValidationError as error:
            place = ".".join(str(part) for part in error.path)
            found.append(f"{one['kind']} {one['metadata']['name']}: {place}: {error.message}")
    return found
