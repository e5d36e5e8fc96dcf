"""Collects the verbs (request types) of the data API from the modules that implement them."""

from server.extensions.data_api import (
    channels,
    clients,
    copying,
    dead_letters,
    durables,
    jetstream,
    leader,
    log_time,
    messages,
)
from server.extensions.data_api.context import DataContext, Verb


def all_verbs(context: DataContext) -> dict[str, Verb]:
    """Return the handlers for all administrative requests of the data API, keyed by request type (verb)."""
    modules = (channels, clients, copying, dead_letters, durables, jetstream, leader, log_time, messages)
    return {name: verb for module in modules for name, verb in module.verbs(context).items()}
