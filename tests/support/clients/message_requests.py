"""Sends `in_progress`, `nak` and `term` requests from a raw client."""

import json

OK = {"ok": True}


async def ask(sender, action, sequence=1, **fields):
    request = {"action": action, "client": sender.identity.client_id, "channel": "jobs", "sequence": sequence} | fields
    return json.loads((await sender.nats.request(f"{sender.connect_subject}.pings", json.dumps(request).encode())).data)
