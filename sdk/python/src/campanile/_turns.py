"""The order of the queues in each claim. The cluster serves the first queue that has runs."""

from collections.abc import Iterator, Mapping


def check_weights(queues: list[str], weights: Mapping[str, int]) -> None:
    if not isinstance(weights, Mapping):
        raise TypeError(f"weights must map queues to numbers, got {weights!r}")
    for queue, weight in weights.items():
        if queue not in queues:
            raise ValueError(f"weights names {queue!r}, which is not one of the worker's queues")
        if not isinstance(weight, int) or not 1 <= weight <= 100:
            raise ValueError(f"the weight of {queue!r} must be an integer from 1 to 100, got {weight!r}")


def turns(queues: list[str], weights: Mapping[str, int] | None) -> Iterator[list[str]]:
    """Smooth weighted round-robin. Without weights, the order stays."""
    while weights is None:
        yield queues
    credits = dict.fromkeys(queues, 0)
    while True:
        for queue in queues:
            credits[queue] += weights.get(queue, 1)
        order = sorted(queues, key=credits.__getitem__, reverse=True)
        credits[order[0]] -= sum(credits.values())
        yield order
