package campanile

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"sync"
)

// turns orders the queues of each claim, by smooth weighted round-robin. The cluster serves the first that has runs.
type turns struct {
	queues  []string
	weights map[string]int // If nil, the order stays.

	mu      sync.Mutex
	credits map[string]int
}

func newTurns(queues []string, weights map[string]int) (*turns, error) {
	for queue, weight := range weights {
		if !slices.Contains(queues, queue) {
			return nil, fmt.Errorf("campanile: Weights names %q, which is not one of the worker's Queues", queue)
		}
		if weight < 1 || weight > 100 {
			return nil, fmt.Errorf("campanile: the weight of queue %q must be from 1 to 100", queue)
		}
	}
	return &turns{queues: queues, weights: maps.Clone(weights), credits: map[string]int{}}, nil
}

func (t *turns) next() []string {
	if t.weights == nil {
		return t.queues
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	total := 0
	for _, queue := range t.queues {
		weight := cmp.Or(t.weights[queue], 1)
		t.credits[queue] += weight
		total += weight
	}
	order := slices.Clone(t.queues)
	slices.SortStableFunc(order, func(a, b string) int { return t.credits[b] - t.credits[a] })
	t.credits[order[0]] -= total
	return order
}
