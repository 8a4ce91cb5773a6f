// Bench measures whole jobs on one node, enqueued and worked by one process. It does the same work as bench.mjs of the
// TypeScript SDK, and prints the medians of its rounds.
//
//	CAMPANILE_BINARY=... go run ./bench [-jobs 15000] [-concurrency 64] [-rounds 3]
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"campanile"
	"campanile/internal/devnode"
)

const producers = 64

type order struct {
	Order int64  `json:"order"`
	To    string `json:"to"`
}

var task = campanile.Task[order, any]{Name: "bench"}

// A measurement has jobs a second, and the microseconds of processor time for each job.
type measurement struct{ rate, application, servers, lone float64 }

func main() {
	jobs := flag.Int64("jobs", 15000, "the jobs of each round")
	concurrency := flag.Int("concurrency", 64, "the worker's concurrency")
	rounds := flag.Int("rounds", 3, "the rounds, each with a new node")
	flag.Parse()
	if *jobs < 1 || *concurrency < 1 || *concurrency > 1000 || *rounds < 1 {
		log.Fatal("-jobs and -rounds must be positive, and -concurrency from 1 to 1000")
	}
	var columns [4][]float64
	for range *rounds {
		m, err := round(*jobs, *concurrency)
		if err != nil {
			log.Fatal(err)
		}
		for index, value := range []float64{m.rate, m.application, m.servers, m.lone} {
			columns[index] = append(columns[index], value)
		}
	}
	fmt.Printf("%d jobs from %d producers, and a worker with a concurrency of %d\n", *jobs, producers, *concurrency)
	for index, title := range []string{"Jobs/s", "App µs/job", "Servers µs/job", "Lone enqueue µs"} {
		slices.Sort(columns[index])
		fmt.Printf("%-16s %6.0f\n", title, columns[index][*rounds/2])
	}
}

// round does a quarter as many jobs first, to warm up.
func round(jobs int64, concurrency int) (measurement, error) {
	node, err := devnode.Start()
	if err != nil {
		return measurement{}, err
	}
	defer node.Stop()
	client, err := campanile.NewClient(campanile.Config{Endpoints: node.Endpoints, Namespace: "default"})
	if err != nil {
		return measurement{}, err
	}
	ctx, drain := context.WithCancel(context.Background())
	defer drain()
	if _, err := client.PutTask(ctx, task.Name, campanile.Definition{Queue: "bench"}); err != nil {
		return measurement{}, err
	}

	var left atomic.Int64
	handled, drained := make(chan struct{}, 1), make(chan error, 1)
	worker := &campanile.Worker{Client: client, Queues: []string{"bench"}, Concurrency: concurrency}
	task.Handle(worker, func(context.Context, *campanile.Job, order) (any, error) {
		if left.Add(-1) == 0 {
			handled <- struct{}{}
		}
		return nil, nil
	})
	go func() { drained <- worker.Run(ctx) }()
	doJobs := func(count int64) error {
		left.Store(count)
		err := produce(client, count, producers)
		if err == nil {
			<-handled
		}
		return err
	}

	warmUp, loneCalls := (jobs+3)/4, (jobs+29)/30
	if err := doJobs(warmUp); err != nil {
		return measurement{}, err
	}
	whole, err := measure(jobs, node.Pid(), func() error {
		err := doJobs(jobs)
		drain()
		return errors.Join(err, <-drained)
	})
	if err = errors.Join(err, checkSucceeded(client, warmUp+jobs), produce(client, loneCalls, 1)); err != nil {
		return measurement{}, err
	}
	lone, err := measure(loneCalls, node.Pid(), func() error { return produce(client, loneCalls, 1) })
	whole.lone = lone.application
	return whole, err
}

func produce(client *campanile.Client, count int64, goroutines int) (err error) {
	var taken atomic.Int64
	ended := make(chan error)
	for range goroutines {
		go func() {
			var err error
			for number := taken.Add(1); number <= count && err == nil; number = taken.Add(1) {
				_, err = task.Enqueue(context.Background(), client, order{number, "ann@example.org"})
			}
			ended <- err
		}()
	}
	for range goroutines {
		err = errors.Join(err, <-ended)
	}
	return err
}

func checkSucceeded(client *campanile.Client, expected int64) error {
	var counts struct{ Items []struct{ Succeeded int64 } }
	err := client.Do(context.Background(), campanile.Request{Path: "run-counts"}, &counts)
	var succeeded int64
	for _, minute := range counts.Items {
		succeeded += minute.Succeeded
	}
	if err == nil && succeeded != expected {
		return fmt.Errorf("%d of %d jobs succeeded", succeeded, expected)
	}
	return err
}

func measure(count int64, serverPid int, action func() error) (measurement, error) {
	pid := strconv.Itoa(serverPid)
	servers, own, startedAt := processorTime(pid), ownProcessorTime(), time.Now()
	err := action()
	n := float64(count)
	return measurement{
		rate:        n / time.Since(startedAt).Seconds(),
		application: (ownProcessorTime() - own) / n,
		servers:     (processorTime(pid) - servers) / n,
	}, err
}

func ownProcessorTime() float64 {
	var usage syscall.Rusage
	syscall.Getrusage(syscall.RUSAGE_SELF, &usage)
	return float64(usage.Utime.Nano()+usage.Stime.Nano()) / 1000
}

// processorTime returns the microseconds that a process and its descendants have used.
func processorTime(pid string) float64 {
	const tickMicroseconds = 10_000
	stat, err := os.ReadFile("/proc/" + pid + "/stat")
	if err != nil {
		return 0
	}
	var total float64
	fields := strings.Fields(string(stat[strings.LastIndex(string(stat), ")")+1:]))
	for _, field := range fields[11:13] {
		ticks, _ := strconv.ParseFloat(field, 64)
		total += ticks * tickMicroseconds
	}
	lists, _ := filepath.Glob("/proc/" + pid + "/task/*/children")
	for _, list := range lists {
		children, _ := os.ReadFile(list) // The thread may have ended.
		for _, child := range strings.Fields(string(children)) {
			total += processorTime(child)
		}
	}
	return total
}
