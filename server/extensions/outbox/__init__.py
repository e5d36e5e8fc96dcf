"""Stores dead letters, replayed messages and copies in the channels of other cluster groups, exactly once (O796).

The sender first appends such a message to an *outbox*, an internal channel of its own, in the log entry that acks or
removes the original. It then forwards the outbox in order to whichever cluster group owns the target channel.

The owner stores each batch together with a *position*, which identifies the last message that it has from each of the
sender's leaderships, and skips the messages up to it. The position is in the target's extension state, so it moves with
the channel, and it survives the channel's deletion.
"""
