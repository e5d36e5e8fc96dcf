"""The deterministic state machine: the same log entries produce the same state on every node.

Start with `state`, which defines the replicated data, and `apply`, which passes each operation to its handler. The
handlers are grouped by subject:

- `cluster`: the cluster's identity and changes of leadership
- `channels`, `messages`, `limits`: channels, publishing and retention
- `clients`, `subscriptions`, `queue_groups`: subscribers and their positions
- `moved_durables`: the marks of durables that have moved to JetStream
- `channel_moves`: moving a channel to another cluster group
- `extension_state`: the values that extensions keep with a channel

A handler is registered with `handlers.applies`. It validates its operation, updates the state in memory, and notes the
modified records in `State.changes` for the backend to write. If the operation is invalid, the handler returns a
`Refusal` and changes nothing.

`channel_parts` declares what belongs to a channel, `tail` keeps recent messages in memory, `reading` looks messages up,
and `subscribers` serializes subscriber records.
"""
