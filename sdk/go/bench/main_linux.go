// Bench measures whole jobs on one node, under several loads. It does the same work as bench.mjs of the
// TypeScript SDK, and prints the medians of its rounds.
//
//	CAMPANILE_BINARY=... go run ./bench [-loads busy,idle] [-rounds 3] [-jobs N] [-concurrency N]
package main

import (
	"cmp"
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

const (
	idlePause = 100 * time.Millisecond
	shortText = 55 // The whole payload then has about 100 bytes.
)

// A load has producers that await each enqueue. They are in the worker's process, or in each of its other processes.
type load struct {
	name                                                string
	jobs                                                int64
	producers, processes, concurrency, tasks, textBytes int
	lone, idle                                          bool
}

var loads = []load{
	{name: "busy", jobs: 20_000, producers: 64, concurrency: 200, tasks: 1, textBytes: shortText, lone: true},
	{name: "one-producer", jobs: 1000, producers: 1, concurrency: 200, tasks: 1},
	{name: "four-slots", jobs: 8000, producers: 64, concurrency: 4, tasks: 1, textBytes: shortText},
	{name: "four-slots-large", jobs: 2000, producers: 64, concurrency: 4, tasks: 1, textBytes: 20_000},
	{name: "many-tasks", jobs: 8000, producers: 64, concurrency: 200, tasks: 50},
	{name: "large-payloads", jobs: 4000, producers: 64, concurrency: 200, tasks: 1, textBytes: 20_000},
	{name: "idle", jobs: 1000, producers: 1, concurrency: 200, tasks: 1, idle: true},
	{name: "eight-processes", jobs: 4000, producers: 1, concurrency: 200, tasks: 1, processes: 8},
}

// timedJobs is a twentieth as many for idle jobs, which take long.
func (l load) timedJobs() int64 {
	if l.idle {
		return (l.jobs + 19) / 20
	}
	return l.jobs
}

// A measurement has jobs a second, the microseconds of processor time for each job, those until its handler, and the
// requests for 1,000 jobs.
type measurement struct{ rate, application, servers, lone, latency, requests float64 }

func main() {
	var names []string
	for _, l := range loads {
		names = append(names, l.name)
	}
	list := flag.String("loads", strings.Join(names, ","), "the loads to measure")
	jobs := flag.Int64("jobs", 0, "the jobs of each round, instead of the load's")
	concurrency := flag.Int("concurrency", 0, "the worker's concurrency, instead of the load's")
	rounds := flag.Int("rounds", 3, "the rounds, each with a new node")
	produceFor := flag.String("produce-for", "", "internal: be a producing process for this endpoint")
	flag.Parse()
	if *jobs < 0 || *concurrency < 0 || *concurrency > 1000 || *rounds < 1 {
		log.Fatal("-jobs and -rounds must be positive, and -concurrency from 1 to 1000")
	}
	var chosen []load
	for name := range strings.SplitSeq(*list, ",") {
		index := slices.Index(names, name)
		if index < 0 {
			log.Fatalf("-loads: %q is not one of %s", name, strings.Join(names, ", "))
		}
		l := loads[index]
		l.jobs = cmp.Or(*jobs, l.jobs)
		l.concurrency = cmp.Or(*concurrency, l.concurrency)
		chosen = append(chosen, l)
	}
	if *produceFor != "" {
		if err := runProducer(*produceFor, chosen[0]); err != nil {
			log.Fatal(err)
		}
		return
	}
	for _, l := range chosen {
		var results []measurement
		for range *rounds {
			m, err := round(l)
			if err != nil {
				log.Fatalf("%s: %v", l.name, err)
			}
			results = append(results, m)
		}
		printTable(l, results)
	}
}

func printTable(l load, results []measurement) {
	row := func(title string, field func(measurement) float64) {
		var values []float64
		for _, m := range results {
			values = append(values, field(m))
		}
		fmt.Printf("%-22s %6.0f\n", title, median(values))
	}
	fmt.Printf("%s: %d jobs, and a worker with a concurrency of %d\n", l.name, l.timedJobs(), l.concurrency)
	if l.idle {
		row("Enqueue to handler µs", func(m measurement) float64 { return m.latency })
	} else {
		row("Jobs/s", func(m measurement) float64 { return m.rate })
		row("App µs/job", func(m measurement) float64 { return m.application })
		row("Servers µs/job", func(m measurement) float64 { return m.servers })
		row("Requests/1,000 jobs", func(m measurement) float64 { return m.requests })
	}
	if l.lone {
		row("Lone enqueue µs", func(m measurement) float64 { return m.lone })
	}
	fmt.Println()
}

func median(values []float64) float64 {
	slices.Sort(values)
	return values[len(values)/2]
}

// round does a quarter as many jobs first, to warm up.
func round(l load) (measurement, error) {
	node, err := devnode.Start()
	if err != nil {
		return measurement{}, err
	}
	defer node.Stop()
	app, err := connect(node.Endpoints[0], l)
	if err != nil {
		return measurement{}, err
	}
	var children []*child
	for range l.processes {
		c, err := startProducer(node.Endpoints[0], l)
		if err != nil {
			return measurement{}, err
		}
		defer c.stop()
		children = append(children, c)
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()

	var left atomic.Int64
	handled := make(chan time.Time, 1)
	drained := make(chan error, 1)
	worker := &campanile.Worker{Client: app.client, Queues: []string{"bench"}, Concurrency: l.concurrency}
	for _, task := range app.tasks {
		if _, err := app.client.PutTask(ctx, task.Name, campanile.Definition{Queue: "bench"}); err != nil {
			return measurement{}, err
		}
		task.Handle(worker, func(context.Context, *campanile.Job, order) (any, error) {
			if left.Add(-1) == 0 {
				handled <- time.Now()
			}
			return nil, nil
		})
	}
	go func() { drained <- worker.Run(ctx) }()
	drain := func() error {
		cancel()
		return <-drained
	}
	doJobs := func(count int64) (lastHandledAt time.Time, err error) {
		left.Store(count)
		if l.processes > 0 {
			err = produceIn(children, count)
		} else {
			err = app.produce(count, l.producers)
		}
		if err != nil {
			return time.Time{}, err
		}
		return <-handled, nil
	}

	warmUp := (l.jobs + 3) / 4
	if _, err := doJobs(warmUp); err != nil {
		return measurement{}, err
	}
	var whole measurement
	if l.idle {
		whole.latency, err = measureLatency(l.timedJobs(), doJobs)
		err = errors.Join(err, drain())
	} else {
		before, beforeErr := countRequests(app.client)
		whole, err = measure(l.jobs, node.Pid(), children, func() error {
			_, err := doJobs(l.jobs)
			return errors.Join(err, drain())
		})
		after, afterErr := countRequests(app.client)
		whole.requests = 1000 * (after - before) / float64(l.jobs)
		err = errors.Join(err, beforeErr, afterErr)
	}
	if err = errors.Join(err, checkSucceeded(app.client, warmUp+l.timedJobs())); err != nil || !l.lone {
		return whole, err
	}
	loneCalls := (l.jobs + 29) / 30
	if err := app.produce(loneCalls, 1); err != nil {
		return measurement{}, err
	}
	lone, err := measure(loneCalls, node.Pid(), nil, func() error { return app.produce(loneCalls, 1) })
	whole.lone = lone.application
	return whole, err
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

// countRequests returns how many requests the node has answered.
func countRequests(client *campanile.Client) (total float64, err error) {
	var metrics []byte
	err = client.Do(context.Background(), campanile.Request{Path: "/metrics"}, &metrics)
	for line := range strings.Lines(string(metrics)) {
		if strings.HasPrefix(line, "campanile_http_requests_total{") {
			fields := strings.Fields(line)
			count, _ := strconv.ParseFloat(fields[len(fields)-1], 64)
			total += count
		}
	}
	return total, err
}

func measureLatency(count int64, doJobs func(int64) (time.Time, error)) (float64, error) {
	var latencies []float64
	for range count {
		time.Sleep(idlePause)
		startedAt := time.Now()
		handledAt, err := doJobs(1)
		if err != nil {
			return 0, err
		}
		latencies = append(latencies, float64(handledAt.Sub(startedAt).Microseconds()))
	}
	return median(latencies), nil
}

func measure(count int64, serverPid int, children []*child, action func() error) (measurement, error) {
	pid := strconv.Itoa(serverPid)
	servers := processorTime(pid)
	own := applicationTime(children)
	startedAt := time.Now()
	err := action()
	n := float64(count)
	return measurement{
		rate:        n / time.Since(startedAt).Seconds(),
		application: (applicationTime(children) - own) / n,
		servers:     (processorTime(pid) - servers) / n,
	}, err
}

func applicationTime(children []*child) float64 {
	var usage syscall.Rusage
	syscall.Getrusage(syscall.RUSAGE_SELF, &usage)
	total := float64(usage.Utime.Nano()+usage.Stime.Nano()) / 1000
	for _, c := range children {
		total += processorTime(strconv.Itoa(c.command.Process.Pid))
	}
	return total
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
		for child := range strings.FieldsSeq(string(children)) {
			total += processorTime(child)
		}
	}
	return total
}
