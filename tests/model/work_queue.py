"""A model of which jobs a work queue keeps, and for whom (B473, B476, B477).

`explore` tries every order of events in a small queue, and checks the promises. Change a rule here before the server.

Jobs are acknowledged in order, and every event is atomic. A closed durable is one that does not acknowledge, so closing
needs no state: each subscribe is tried with every choice of closed namesakes. Elections, mirrors, moves, the bound on
positions and subscriptions that are not durable are left out.
"""

from collections import deque
from functools import cache
from itertools import combinations
from typing import NamedTuple

LIMIT = 2
SUBSCRIBERS = ("a", 1), ("a", 2), ("a", 3), ("b", 1)
LISTS = [frozenset(names) for names in ((), ("a",), ("b",), ("a", "b"), ("typo",), ("a", "typo"))]


class Durable(NamedTuple):
    name: str
    client: int
    floor: int
    state: str  # subscribed or unsubscribed


class Position(NamedTuple):
    name: str
    client: int
    floor: int
    is_recent: bool = True  # less than an hour old


class Queue(NamedTuple):
    keep_for: frozenset
    first: int = 1
    last: int = 0
    mark: int = 0  # messages up to here are history, and later ones are jobs
    durables: frozenset = frozenset()
    retired: frozenset = frozenset()  # (name, the last sequence when it stopped being a service)
    positions: frozenset = frozenset()
    last_floors: frozenset = frozenset()  # (name, the floor of its last durable to unsubscribe), while others remain


# ---- the rules


def is_service(queue, name):
    return name in queue.keep_for or not queue.keep_for


def is_waiting(queue):
    """Whether a service has yet to come: a listed name has no durable, or there is no durable at all."""
    return not queue.durables or bool(queue.keep_for - {one.name for one in queue.durables})


def has_awaited_jobs(queue):
    """Whether a listed name has jobs, but no durable."""
    return bool(queue.keep_for) and is_waiting(queue) and max(queue.mark + 1, queue.first) <= queue.last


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


def first_kept(queue):
    return min([first_needed(queue), *(one.floor + 1 for one in queue.positions if one.is_recent)])


def remove_acked(queue):
    """A position that is no longer recent ends once its first job has been removed."""
    first = max(queue.first, first_kept(queue))
    positions = frozenset(one for one in queue.positions if one.is_recent or one.floor + 1 >= first)
    return queue._replace(first=first, positions=positions)


def an_hour_later(queue):
    return remove_acked(queue._replace(positions=frozenset(one._replace(is_recent=False) for one in queue.positions)))


@cache
def relist(queue, keep_for):
    """A name that stops being a service keeps the jobs that its durables have."""
    after = queue._replace(keep_for=keep_for)
    retired = dict(queue.retired) | {one.name: queue.last for one in queue.durables if is_service(queue, one.name)}
    kept = {(name, seq) for name, seq in retired.items() if seq >= queue.first and not is_service(after, name)}
    return after._replace(retired=frozenset(kept))


def subscribe(queue, name, client, start_after, closed):
    """A new durable skips no job that waits for its client, for its name, or for a service that has yet to come."""
    same = [one for one in queue.durables if one.name == name]
    own = own_floors(queue, name, client)
    start_after = max(start_after, hidden_to(queue))
    if own:
        queue = queue._replace(positions=without(queue.positions, name, client))
    for one in same:
        if one.state == "unsubscribed":  # it resumes for any client
            if one.client != client:
                queue = passed_on(queue, one, own)
            return changed(queue, one, Durable(name, client, min([one.floor, *own]), "subscribed"))
    if same and not own:
        start_after = min(start_after, furthest(queue, same), *online_floors(same, closed))
    elif not same and is_waiting(queue):
        start_after = min(start_after, queue.mark)
    return changed(queue, None, Durable(name, client, max(min([start_after, *own]), queue.first - 1), "subscribed"))


def hidden_to(queue):
    """The jobs that only positions keep are as good as removed for everyone else, even after their hour."""
    finished_to = first_needed(queue) - 1
    return finished_to if any(one.floor < finished_to for one in queue.positions) else 0


def own_floors(queue, name, client):
    return [max(one.floor, queue.first - 1) for one in queue.positions if one[:2] == (name, client)]


def furthest(queue, same):
    return max(dict(queue.last_floors).get(same[0].name, 0), *(one.floor for one in same))


def online_floors(same, closed):
    return [one.floor for one in same if one.client not in closed]


def passed_on(queue, one, own):
    """A client that returns shows that the name has fixed client IDs, so the previous owner may return too."""
    return remembered(queue, one) if own or one.floor < queue.last else queue


def leaves_position(queue, one):
    return one.floor < queue.last or one.name in queue.keep_for


def remembered(queue, one):
    return queue._replace(positions=queue.positions | {Position(*one[:3])})


def without(items, *key):
    return frozenset(item for item in items if item[: len(key)] != key)


def unsubscribe(queue, one):
    """The last durable of a name stays if it is listed or has unfinished jobs. Any other is deleted."""
    last_job = queue.last if is_service(queue, one.name) else dict(queue.retired).get(one.name, 0)
    stays = is_last(queue, one) and (one.name in queue.keep_for or one.floor < last_job)
    if stays:
        return changed(queue, one, one._replace(state="unsubscribed"))
    queue = queue._replace(last_floors=without(queue.last_floors, one.name) | {(one.name, one.floor)})
    return delete(remembered(queue, one) if leaves_position(queue, one) else queue, one)


def is_last(queue, one):
    return not any(other.name == one.name for other in queue.durables - {one})


def delete(queue, one):
    if is_last(queue, one):
        queue = queue._replace(
            retired=without(queue.retired, one.name), last_floors=without(queue.last_floors, one.name)
        )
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
    expected: frozenset = frozenset()
    """(name, client, floor): it unsubscribed within the hour, with unfinished jobs or beside a listed namesake."""
    finished: frozenset = frozenset()
    """(name, floor): the last durable to unsubscribe beside a namesake. The name has had a durable ever since."""


def services(queue):
    return queue.keep_for or {one.name for one in queue.durables}


def discarding(world, durables):
    jobs = {(one.name, seq) for one in durables for seq in range(one.floor + 1, world.queue.last + 1)}
    return world._replace(owed=world.owed - jobs, settled=world.settled | {seq for _, seq in jobs})


def subscribes(world, name, client):
    queue = world.queue
    others = sorted(one.client for one in queue.durables if one.name == name and one.state == "subscribed")
    if client in others:
        return
    world = world._replace(expected=without(world.expected, name, client))
    yield f"subscribe {name}/{client} all", world._replace(queue=subscribe(queue, name, client, 0, ()))
    for count in range(len(others) + 1):
        for closed in combinations(others, count):
            event = f"subscribe {name}/{client} new" + "".join(f" closed:{name}/{other}" for other in closed)
            yield event, world._replace(queue=subscribe(queue, name, client, queue.last, closed))


def leaving(world, one):
    queue = world.queue
    has_namesake = not is_last(queue, one)
    if one.floor < queue.last or (has_namesake and one.name in queue.keep_for):
        world = world._replace(expected=world.expected | {one[:3]})
    if has_namesake:
        world = world._replace(finished=without(world.finished, one.name) | {(one.name, one.floor)})
    return world._replace(queue=unsubscribe(queue, one))


def events(world, subscribers=SUBSCRIBERS, lists=LISTS):
    queue = world.queue
    if after := publish(queue):
        yield "publish", world._replace(queue=after, owed=world.owed | {(name, after.last) for name in services(queue)})
    yield "remove_acked", world._replace(queue=remove_acked(queue))
    if queue.positions:
        yield "hour", world._replace(queue=an_hour_later(queue), expected=frozenset())
    for keep_for in lists:
        if not keep_for and has_awaited_jobs(queue):  # the server rejects that change (O1550)
            continue
        names = keep_for | {one.name for one in queue.durables}
        owed = frozenset(job for job in world.owed if job[0] in names)
        yield f"keep_for {sorted(keep_for)}", world._replace(queue=relist(queue, keep_for), owed=owed)
    for name, client in subscribers:
        yield from subscribes(world, name, client)
    for one in queue.durables:
        who = f"{one.name}/{one.client}"
        expected = without(world.expected, one.name, one.client)
        yield f"durables rm {who}", discarding(world, [one])._replace(queue=delete(queue, one), expected=expected)
        if one.state == "unsubscribed":
            continue
        yield f"unsubscribe {who}", leaving(world, one)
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
    if event == "remove_acked" and any(max(floor + 1, old.first) < new.first for *_, floor in world.expected):
        yield RETURN_PROMISE
    if event.startswith("subscribe"):
        yield from broken_by_start(before, event, *(new.durables - old.durables))
    if event == "hour" and new.first < first_needed(old):
        yield "9. A position delays remove_acked by at most an hour."


RETURN_PROMISE = "6. A client that returns in time gets its own unfinished jobs, unless a full queue needed their room."


def broken_by_start(before, event, one):
    queue = before.queue
    if any(item[:2] == one[:2] and one.floor > max(item[2], queue.first - 1) for item in before.expected):
        yield RETURN_PROMISE
    same = [other for other in queue.durables if other.name == one.name]
    if any(item[:2] == one[:2] for item in queue.positions):
        return
    if queue == remove_acked(queue) and one.floor + 1 < first_needed(queue):
        yield "10. A position does not make another client repeat finished jobs."
    if not same or event.endswith("all"):
        return
    online = [other for other in same if f"closed:{other.name}/{other.client}" not in event]
    if not online and one.floor < max(dict(before.finished).get(one.name, 0), *(other.floor for other in same)):
        yield "7. A closed durable does not make a new client repeat the jobs that its predecessor has finished."
    if any(one.floor > other.floor for other in online):
        yield "8. A new client gets the unfinished jobs of every online namesake, because it may replace any of them."


def noting_services(world):
    """Follows every event."""
    queue = world.queue
    names = {one.name for one in queue.durables}
    served = {(name, seq) for name in names if is_service(queue, name) for seq in range(queue.first, queue.last + 1)}
    return world._replace(
        served=frozenset(job for job in world.served | served if job[0] in names),
        finished=frozenset(item for item in world.finished if item[0] in names),
    )


def renumbered(world):
    """Numbers the stored messages from 1, which makes the states finite for any number of jobs."""
    queue = world.queue
    gone = queue.first - 1

    def shifted(jobs):
        return frozenset((name, seq - gone) for name, seq in jobs if seq > gone)

    durables = frozenset(one._replace(floor=one.floor - gone) for one in queue.durables)
    settled = frozenset(seq - gone for seq in world.settled if seq > gone)
    queue = Queue(queue.keep_for, 1, queue.last - gone, max(queue.mark - gone, 0), durables, shifted(queue.retired))
    # Whether a position has lost jobs only decides when it ends. Here it ends when it loses one after its hour.
    positions = frozenset(
        one._replace(floor=max(one.floor - gone, 0))
        for one in world.queue.positions
        if one.is_recent or one.floor >= gone
    )
    queue = queue._replace(positions=positions, last_floors=shifted(world.queue.last_floors))
    expected = frozenset((name, client, max(floor - gone, 0)) for name, client, floor in world.expected)
    return World(queue, shifted(world.owed), settled, shifted(world.served), expected, shifted(world.finished))


def explore(subscribers, lists, *, stops_early=False):
    """Returns the number of states, and a shortest sequence of events for each broken promise."""
    paths = {World(Queue(keep_for)): (None, f"keep_for {sorted(keep_for)}") for keep_for in lists}
    waiting, broken = deque(paths), {}
    normalised = cache(lambda world: renumbered(noting_services(world)))
    while waiting and not (stops_early and broken):
        before = waiting.popleft()
        for event, world in events(before, subscribers, lists):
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


if __name__ == "__main__":  # the tests explore smaller scopes, because this one takes many minutes
    print(explore((("a", 1), ("a", 2), ("b", 1)), LISTS))
