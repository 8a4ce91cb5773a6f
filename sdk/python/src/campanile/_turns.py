"""The order of the queues in each claim. The cluster serves the first queue that has runs."""

from collections.abc import Mapping


def check_weights(queues: list[str], weights: Mapping[str, int]) -> None:
    if not isinstance(weights, Mapping):
        raise TypeError(f"weights must map queues to numbers, got {weights!r}")
    for queue, weight in weights.items():
        if queue not in queues:
            raise ValueError(f"weights names {queue!r}, which is not one of the worker's queues")
        if not isinstance(weight, int) or not 1 <= weight <= 100:
            raise ValueError(f"the weight of {queue!r} must be an integer from 1 to 100, got {weight!r}")


class Turns:
    """Smooth weighted round-robin. Without weights, the order stays."""

    def __init__(self, queues: list[str], weights: Mapping[str, int] | None) -> None:
        self._queues = queues
        self._weights = {} if weights is None else {queue: weights.get(queue, 1) for queue in queues}
        self._credits = dict.fromkeys(queues, 0)

    def order(self) -> list[str]:
        return sorted(self._queues, key=lambda queue: self._credits[queue] + self._weights.get(queue, 0), reverse=True)

    def charge(self, runs: int) -> None:
        """Counts one turn of the first queue for each run of a claim, because claims differ in size."""
        first = self.order()[0]
        for queue, weight in self._weights.items():
            self._credits[queue] += weight * runs
            self._credits[first] -= weight * runs
