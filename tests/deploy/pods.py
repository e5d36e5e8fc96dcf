"""Converts each pod of a StatefulSet manifest into a command line, an environment and files for a process.

Everything comes from the manifest, except what a kubelet and DNS would provide: mounted paths are replaced by
directories, and pod names by addresses.
"""

import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import trustme

from tests.support.servers.warm_python import run

Manifest = dict[str, Any]
Secrets = Mapping[str, Mapping[str, bytes]]
"""The files of each secret, by the secret's name."""


@dataclass(frozen=True, slots=True)
class Pod:
    """A pod that runs as a plain process. `probes` maps each kind of probe to its request path."""

    name: str
    arguments: tuple[str, ...]
    environment: dict[str, str]
    probes: dict[str, str]


def the(kind: str, objects: Sequence[Manifest], name: str = "") -> Manifest:
    """Return the only object of that kind, and of that name if one is given."""
    (found,) = (one for one in objects if one["kind"] == kind and name in ("", one["metadata"]["name"]))
    return found


def clusters(objects: Sequence[Manifest]) -> list[list[Manifest]]:
    """Return one list of objects per StatefulSet, each without the other StatefulSets."""
    others = [one for one in objects if one["kind"] != "StatefulSet"]
    return [[one, *others] for one in objects if one["kind"] == "StatefulSet"]


def pod_names(objects: Sequence[Manifest]) -> list[str]:
    """Return the names of the StatefulSet's pods."""
    stateful_set = the("StatefulSet", objects)
    return [f"{stateful_set['metadata']['name']}-{number}" for number in range(stateful_set["spec"]["replicas"])]


def prepare(
    objects: Sequence[Manifest],
    directory: Path,
    *,
    hosts: Mapping[str, str],
    secrets: Secrets | None = None,
) -> list[Pod]:
    """Return the pods, and write their config maps and secrets below `directory`.

    `hosts` maps pod names to addresses.
    """
    return [_pod(objects, name, directory / name, hosts, secrets or {}) for name in pod_names(objects)]


def certificate(*names: str) -> dict[str, bytes]:
    """Return the files of a TLS secret, as cert-manager creates it. Names may be IP addresses."""
    authority = trustme.CA()
    issued = authority.issue_cert(*names)
    return {
        "tls.crt": b"".join(part.bytes() for part in issued.cert_chain_pems),
        "tls.key": issued.private_key_pem.bytes(),
        "ca.crt": authority.cert_pem.bytes(),
    }


def check_configuration(pod: Pod) -> tuple[int, str]:
    """Check the pod's command line and configuration with the server's `-t`. Return the exit status and output."""
    done = run("server", [*pod.arguments, "-t"], environment=pod.environment)
    return done.returncode, done.stderr


def _pod(
    objects: Sequence[Manifest],
    name: str,
    home: Path,
    hosts: Mapping[str, str],
    secrets: Secrets,
) -> Pod:
    stateful_set = the("StatefulSet", objects)
    service = the("Service", objects, stateful_set["spec"]["serviceName"])
    assert service["spec"]["clusterIP"] == "None"  # otherwise the pods have no DNS names
    namespace = stateful_set["metadata"].get("namespace", "default")
    spec = stateful_set["spec"]["template"]["spec"]
    (container,) = spec["containers"]
    mounts = {mount["mountPath"]: home / mount["name"] for mount in container["volumeMounts"]}
    replaced = {path: str(folder) for path, folder in mounts.items()}
    for pod, host in hosts.items():
        short = f"{pod}.{service['metadata']['name']}"
        replaced |= {short: host, f"{short}.{namespace}.svc": host}
    for volume in (
        *spec["volumes"],
        *(one["metadata"] for one in stateful_set["spec"].get("volumeClaimTemplates", ())),
    ):
        folder = home / volume["name"]
        folder.mkdir(parents=True, exist_ok=True)
        for file, content in _content(volume, objects, secrets).items():
            (folder / file).write_bytes(_replace(content.decode(), replaced).encode())
            (folder / file).chmod(volume.get("configMap", {}).get("defaultMode", 0o644))
    fields = {"metadata.name": name, "metadata.namespace": namespace}
    environment = _environment(container["env"], fields, _own_secrets(objects) | dict(secrets))
    return Pod(
        name=name,
        arguments=tuple(_replace(word, replaced) for word in container["args"]),
        environment={
            **os.environ,
            "TMPDIR": replaced["/tmp"],
            **{variable: _replace(value, replaced) for variable, value in environment.items()},
        },
        probes={kind: container[f"{kind}Probe"]["httpGet"]["path"] for kind in ("startup", "liveness", "readiness")},
    )


def _content(volume: Manifest, objects: Sequence[Manifest], secrets: Secrets) -> Mapping[str, bytes]:
    """Return the initial files of a volume."""
    if "configMap" in volume:
        data = the("ConfigMap", objects, volume["configMap"]["name"])["data"]
        return {file: text.encode() for file, text in data.items()}
    if "secret" in volume:
        found = secrets.get(volume["secret"]["secretName"])
        assert found is not None or volume["secret"].get("optional"), volume
        return found or {}
    return {}


def _own_secrets(objects: Sequence[Manifest]) -> dict[str, Mapping[str, bytes]]:
    """Return the secrets that the manifests define."""
    return {
        one["metadata"]["name"]: {key: text.encode() for key, text in one["stringData"].items()}
        for one in objects
        if one["kind"] == "Secret"
    }


def _environment(entries: Sequence[Manifest], fields: Mapping[str, str], secrets: Secrets) -> dict[str, str]:
    """Return the environment of a container. `$(NAME)` in a plain value expands to an earlier variable."""
    known: dict[str, str] = {}
    for entry in entries:
        match entry:
            case {"value": str(value)}:
                known[entry["name"]] = re.sub(r"\$\((\w+)\)", lambda match: known[match[1]], value)
            case {"valueFrom": {"fieldRef": {"fieldPath": path}}}:
                known[entry["name"]] = fields[path]
            case {"valueFrom": {"secretKeyRef": {"name": name, "key": key}}}:
                known[entry["name"]] = secrets[name][key].decode()
            case _:
                raise AssertionError(entry)
    return known


def _replace(text: str, replaced: Mapping[str, str]) -> str:
    """Apply all replacements in one pass, longest first, so that inserted text is not replaced again."""
    words = "|".join(re.escape(word) for word in sorted(replaced, key=len, reverse=True))
    return re.sub(rf"(?<![\w.-])(?:{words})(?![\w.-])", lambda match: replaced[match[0]], text)
