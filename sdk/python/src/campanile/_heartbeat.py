"""What one heartbeat carries for each attempt, and what its answer means for that. This module does no I/O.

A checkpoint or progress that a node rejects must never cost the lease, or make the other one fail.
"""

from typing import NamedTuple

from ._attempt import Attempt, run_item
from ._completion_sender import ATTACHED_BYTES


class HeartbeatItem(NamedTuple):
    attempt: Attempt
    encoded: bytes
    checkpoint_count: int
    """How many of the attempt's checkpoints the one in this item stands for."""
    progress: bytes

    def settle(self, rejection: object = None) -> None:
        """Takes a node's answer. `rejection` says why it has ignored a value."""
        if self.progress:
            self.attempt.settled_progress = self.progress
        if not self.checkpoint_count:
            return
        if rejection is None:
            self.attempt.settle_checkpoints(self.checkpoint_count, True)
        # The rejected value may be the progress, so the checkpoint is sent again without it.
        elif not self.progress:
            error = ValueError(f"the checkpoint was rejected: {rejection}")
            self.attempt.settle_checkpoints(self.checkpoint_count, error)


def heartbeat_items(attempts: list[Attempt], with_progress: bool) -> tuple[list[HeartbeatItem], bool]:
    """Returns an item for each attempt, and whether some progress has found no room in them."""
    items = []
    budget = ATTACHED_BYTES
    has_more = False
    for attempt in attempts:
        fields = progress = attempt.new_progress if with_progress else b""
        if len(progress) > budget:
            fields = progress = b""
            has_more = True
        elif progress:
            attempt.settled_progress = b""
            budget -= len(progress)
        count = len(attempt.checkpoints)
        checkpoint = attempt.checkpoints[count - 1][0] if count else b""
        if count and len(checkpoint) <= budget:
            fields += b',"checkpoint":' + checkpoint
            budget -= len(checkpoint)
        else:
            count = 0
        items.append(HeartbeatItem(attempt, run_item(attempt.run, fields), count, progress))
    return items, has_more
