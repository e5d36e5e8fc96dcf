"""Advances the log and the term of the harness's leader."""


def apply_all(leader):
    while leader.log.proposed:
        leader.log.apply_next()


def elect(leader, limits):
    leader.crash()
    leader.options, leader.are_limits_confirmed = leader.options.model_copy(update={"limits": limits}), False
    leader.restart()
    leader.loop.move(3)
