"""Delivers messages to subscriptions, redelivers unacknowledged ones, and reports progress to the Raft log.

Other packages call `router`. It keeps one dispatcher for each plain subscription (`plain`) and each queue group
(`queue_group`). Their common base class is in `dispatcher`, and `scheduler` decides when each of them runs.
"""
