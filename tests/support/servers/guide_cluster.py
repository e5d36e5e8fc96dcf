"""Creates and edits the files of the cluster in docs/operate/cluster.md and secure.md, as their reader does."""

import re
from pathlib import Path

import trustme

from tests.support.commands.terminal import Terminal
from tests.support.manual import Page

NODES = ("node-1", "node-2", "node-3")


def address(node: str) -> str:
    return node.replace("node-", "127.0.0.")


def with_address(node: str, text: str) -> str:
    """Replace the wildcard and loopback addresses with the node's own, because the three machines are one here."""
    return re.sub(r"0\.0\.0\.0|127\.0\.0\.1", address(node), text)


def create_machines(terminal: Terminal, directory: Path) -> str:
    """Give each node a host name, and a directory with the secret and a certificate. Returns the configuration."""
    (directory / "hosts").write_text("".join(f"{address(node)} {node}\n" for node in NODES))
    terminal.run("mount --bind hosts /etc/hosts")
    terminal.run(*Page("docs/operate/cluster.md").take("cat >stan.conf"))

    authority = trustme.CA()
    for node in NODES:
        terminal.run(f"mkdir -p {node}; cp -p secret {node}")
        authority.cert_pem.write_to_path(directory / node / "ca.pem")
        certificate = authority.issue_cert(node)
        certificate.cert_chain_pems[0].write_to_path(directory / node / "node.pem")
        certificate.private_key_pem.write_to_path(directory / node / "node.key")
    return (directory / "stan.conf").read_text()


def write_configuration(directory: Path, config: str) -> None:
    for node in NODES:
        (directory / node / "stan.conf").write_text(with_address(node, config))


def with_user(config: str) -> str:
    (user,) = Page("docs/operate/cluster.md").take("user: alice")
    return config.replace("users: [\n", f"users: [\n{user}\n")


def with_tls(config: str) -> str:
    page = Page("docs/operate/secure.md")
    (for_clients,) = page.take("client_advertise")
    (for_routes,) = page.take("ca_file")
    return f"{for_clients}\n" + config.replace("cluster {", f"cluster {{\n{for_routes}\n", 1)
