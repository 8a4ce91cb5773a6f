package main

import (
	"context"
	"sync"

	"campanile"
)

type trigger struct {
	Task     string
	Payload  any
	Priority int
}

// triggerRounds triggers the jobs of each round concurrently, and returns the run or the error of each job.
func triggerRounds(ctx context.Context, client *campanile.Client, rounds [][]trigger) []object {
	var all []object
	for _, jobs := range rounds {
		answers := make([]object, len(jobs))
		var calls sync.WaitGroup
		for index, job := range jobs {
			calls.Go(func() { answers[index] = job.send(ctx, client) })
		}
		calls.Wait()
		all = append(all, answers...)
	}
	return all
}

func (t trigger) send(ctx context.Context, client *campanile.Client) object {
	task := campanile.Task[any, any]{Name: t.Task}
	job, err := task.Enqueue(ctx, client, t.Payload, campanile.WithPriority(t.Priority))
	if err != nil {
		return object{"error": err.Error()}
	}
	return object{"run": job.RunID}
}
