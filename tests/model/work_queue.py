"""A model of which jobs a work queue keeps, and for whom (B473, B476, B477).

`explore` tries every order of events in a small queue, and checks five promises. Change a rule here before the server.

Jobs are acknowledged in order, and every event is atomic. A closed durable is one that does not acknowledge. Elections,
mirrors, moves and subscriptions that are not durable are left out.
"""

from collections import deque
from functools import cache
from typing import NamedTuple

LIMIT = 2
SUBSCRIBERS = ("a", 1), ("a", 2), ("b", 1)
LISTS = [frozenset(names) for names in ((), ("a",), ("b",), ("a", "b"), ("typo",), ("a", "typo"))]


class Durable(NamedTuple):
    name: str
    client: int
    floor: int
    state: str  # subscribed or unsubscribed


class Queue(NamedTuple):
    keep_for: frozenset
    first: int = 1
    last: int = 0
    mark: int = 0  # messages up to here are history, and later ones are jobs
    durables: frozenset = frozenset()
    retired: frozenset = frozenset()  # (name, the last sequence when it stopped being a service)


# ---- the rules


def is_service(queue, name):
    return name in queue.keep_for or not queue.keep_for


def is_waiting(queue):
    """Whether a service has yet to come: a listed name has no durable, or there is no durable at all."""
    return not queue.durables or bool(queue.keep_for - {one.name for one in queue.durables})


@cache
def marked(queue):
    """Follows every event. The mark never goes back, and does not move while the queue waits."""
    if is_waiting(queue):
        return queue
    return queue._replace(mark=max(queue.mark, min(one.floor for one in queue.durables if is_service(queue, one.name))))


def first_needed(queue):
    return min([one.floor for one in queue.durables] + [queue.mark] * is_waiting(queue)) + 1


def publish(queue):
    """Returns None if the queue refuses. A full queue displaces its oldest message if nobody needs it."""
    is_full = queue.last - queue.first + 1 >= LIMIT
    return (
        None
        if is_full and first_needed(queue) <= queue.first
        else queue._replace(first=queue.first + is_full, last=queue.last + 1)
    )


def remove_acked(queue):
    return queue._replace(first=max(queue.first, first_needed(queue)))


@cache
def relist(queue, keep_for):
    """A name that stops being a service keeps the jobs that its durables have."""
    after = queue._replace(keep_for=keep_for)
    retired = dict(queue.retired) | {one.name: queue.last for one in queue.durables if is_service(queue, one.name)}
    kept = {(name, seq) for name, seq in retired.items() if seq >= queue.first and not is_service(after, name)}
    return after._replace(retired=frozenset(kept))


@cache
def subscribe(queue, name, client, start_after):
    """A new durable skips no job that waits for its name, or for a service that has yet to come."""
    same = [one for one in queue.durables if one.name == name]
    for one in same:  # it resumes for its own client, and after an unsubscribe for any
        if one.client == client or one.state == "unsubscribed":
            return changed(queue, one, one._replace(client=client, state="subscribed"))
    if same:
        start_after = min(start_after, *(one.floor for one in same))
    elif is_waiting(queue):
        start_after = min(start_after, queue.mark)
    return changed(queue, None, Durable(name, client, max(start_after, queue.first - 1), "subscribed"))


def unsubscribe(queue, one):
    """The last durable of a name stays if it is listed or has unfinished jobs. Any other is deleted."""
    last_job = queue.last if is_service(queue, one.name) else dict(queue.retired).get(one.name, 0)
    stays = is_last(queue, one) and (one.name in queue.keep_for or one.floor < last_job)
    return changed(queue, one, one._replace(state="unsubscribed")) if stays else delete(queue, one)


def is_last(queue, one):
    return not any(other.name == one.name for other in queue.durables - {one})


def delete(queue, one):
    if is_last(queue, one):
        queue = queue._replace(retired=frozenset(item for item in queue.retired if item[0] != one.name))
    return changed(queue, one, None)


def changed(queue, old, new):
    return queue._replace(durables=queue.durables - {old} | ({new} - {None}))


# ---- what applications and the operator know, which the rules cannot see


class World(NamedTuple):
    queue: Queue
    owed: frozenset = frozenset()
    """(name, sequence): the name was a service at that publish, and has not finished it."""
    settled: frozenset = frozenset()
    """The sequences that a durable has acknowledged, or that an operator has given up for one."""
    served: frozenset = frozenset()
    """(name, sequence): the message was stored while the name was a service, and it has had a durable ever since."""


def services(queue):
    return queue.keep_for or {one.name for one in queue.durables}


def discarding(world, durables):
    jobs = {(one.name, seq) for one in durables for seq in range(one.floor + 1, world.queue.last + 1)}
    return world._replace(owed=world.owed - jobs, settled=world.settled | {seq for _, seq in jobs})


def events(world):
    queue = world.queue
    if after := publish(queue):
        yield "publish", world._replace(queue=after, owed=world.owed | {(name, after.last) for name in services(queue)})
    yield "remove_acked", world._replace(queue=remove_acked(queue))
    for keep_for in LISTS:
        names = keep_for | {one.name for one in queue.durables}
        owed = frozenset(job for job in world.owed if job[0] in names)
        yield f"keep_for {sorted(keep_for)}", world._replace(queue=relist(queue, keep_for), owed=owed)
    for name, client in SUBSCRIBERS:
        if not any(one[:2] == (name, client) and one.state == "subscribed" for one in queue.durables):
            for word, start_after in (("new", queue.last), ("all", 0)):
                yield (
                    f"subscribe {name}/{client} {word}",
                    world._replace(queue=subscribe(queue, name, client, start_after)),
                )
    for one in queue.durables:
        who = f"{one.name}/{one.client}"
        yield f"durables rm {who}", discarding(world, [one])._replace(queue=delete(queue, one))
        if one.state == "unsubscribed":
            continue
        yield f"unsubscribe {who}", world._replace(queue=unsubscribe(queue, one))
        if one.floor < queue.last:
            job = one.name, one.floor + 1
            after = changed(queue, one, one._replace(floor=one.floor + 1))
            yield f"ack {who}", world._replace(queue=after, owed=world.owed - {job}, settled=world.settled | {job[1]})


def broken_promises(before, event, world):
    old, new = before.queue, world.queue
    for seq in range(old.first, new.first):
        if any(job[1] == seq for job in world.owed):
            yield "1. Every service finishes each job that was published for it."
        if seq not in world.settled:
            yield "2. No job is removed that nobody has acknowledged, unless an operator gave it up."
    if (
        event.startswith("keep_for")
        and old.durables
        and all(one.floor == old.last for one in old.durables)
        and not is_waiting(old)
        and not publish(new)
    ):
        yield "3. A change of keep_for does not turn finished jobs into unfinished ones."
    if any(
        one.state == "unsubscribed" and one.name == other.name for one in new.durables for other in new.durables - {one}
    ):
        yield "4. A service that unsubscribes and returns as another client, in either order, leaves no durable behind."
    if event.startswith("unsubscribe") and len(new.durables) == len(old.durables):
        (one,) = new.durables - old.durables
        if not is_service(old, one.name) and (one.name, one.floor + 1) not in before.served:
            yield "5. A durable that keep_for omits is gone when it unsubscribes, unless it has jobs from before that."


def noting_services(world):
    """Follows every event."""
    queue = world.queue
    names = {one.name for one in queue.durables}
    served = {(name, seq) for name in names if is_service(queue, name) for seq in range(queue.first, queue.last + 1)}
    return world._replace(served=frozenset(job for job in world.served | served if job[0] in names))


def renumbered(world):
    """Numbers the stored messages from 1, which makes the states finite for any number of jobs."""
    queue = world.queue
    gone = queue.first - 1
    if not gone:
        return world

    def shifted(jobs):
        return frozenset((name, seq - gone) for name, seq in jobs if seq > gone)

    durables = frozenset(one._replace(floor=one.floor - gone) for one in queue.durables)
    settled = frozenset(seq - gone for seq in world.settled if seq > gone)
    queue = Queue(queue.keep_for, 1, queue.last - gone, max(queue.mark - gone, 0), durables, shifted(queue.retired))
    return World(queue, shifted(world.owed), settled, shifted(world.served))


def explore():
    """Returns the number of states, and a shortest sequence of events for each broken promise."""
    paths = {World(Queue(keep_for)): (None, f"keep_for {sorted(keep_for)}") for keep_for in LISTS}
    waiting, broken = deque(paths), {}
    normalised = cache(lambda world: renumbered(noting_services(world)))
    while waiting:
        before = waiting.popleft()
        for event, world in events(before):
            world = world._replace(queue=marked(world.queue))
            for promise in set(broken_promises(before, event, world)) - broken.keys():
                steps, at = [event], before
                while at is not None:
                    at, step = paths[at]
                    steps.append(step)
                broken[promise] = steps[::-1]
            world = normalised(world)
            if world not in paths:
                paths[world] = before, event
                waiting.append(world)
    return len(paths), broken
