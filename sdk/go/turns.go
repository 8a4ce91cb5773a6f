package campanile

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
)

// turns orders the queues of each claim, by smooth weighted round-robin. The cluster serves the first that has runs.
type turns struct {
	queues  []string
	weights map[string]int // If nil, the order stays.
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

func (t *turns) weight(queue string) int { return cmp.Or(t.weights[queue], 1) }

func (t *turns) order() []string {
	if t.weights == nil {
		return t.queues
	}
	credit := func(queue string) int { return t.credits[queue] + t.weight(queue) }
	return slices.SortedStableFunc(slices.Values(t.queues), func(a, b string) int { return credit(b) - credit(a) })
}

// charge counts one turn for each run of a claim, because claims differ in size.
func (t *turns) charge(first string, runs int) {
	for _, queue := range t.queues {
		t.credits[queue] += t.weight(queue) * runs
		t.credits[first] -= t.weight(queue) * runs
	}
}
