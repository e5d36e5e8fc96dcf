"""Delivers messages to subscriptions, redelivers unacknowledged ones, and reports progress to the Raft log.

Other packages call `router`. It keeps one dispatcher for each plain subscription (`plain`) and each queue group
(`queue_group`). Their common base class is in `dispatcher`, and `scheduler` decides when each of them runs.

The redelivery timer is a dispatcher's `alarm` (`alarms`), set to the earliest of its `redelivery_deadlines`. When it
fires, the scheduler runs the dispatcher, and `redelivery` resends the messages that are due. `retry_rules` may delay
them or give them up first.
"""
