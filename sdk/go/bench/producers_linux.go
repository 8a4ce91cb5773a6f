package main

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync/atomic"

	"campanile"
)

type order struct {
	Order int64  `json:"order"`
	To    string `json:"to"`
	Text  string `json:"text,omitempty"`
}

// An application enqueues the jobs of a load.
type application struct {
	client *campanile.Client
	tasks  []campanile.Task[order, any]
	text   string
}

func connect(endpoint string, l load) (*application, error) {
	client, err := campanile.NewClient(campanile.Config{Endpoints: []string{endpoint}, Namespace: "default"})
	if err != nil {
		return nil, err
	}
	// Random, so that compression does not make it small.
	random := make([]byte, l.textBytes)
	rand.Read(random)
	app := &application{client: client, text: base64.StdEncoding.EncodeToString(random)[:l.textBytes]}
	for index := range l.tasks {
		app.tasks = append(app.tasks, campanile.Task[order, any]{Name: fmt.Sprint("bench-", index)})
	}
	return app, nil
}

func (a *application) produce(count int64, goroutines int) (err error) {
	var taken atomic.Int64
	ended := make(chan error)
	for range goroutines {
		go func() {
			var err error
			for number := taken.Add(1); number <= count && err == nil; number = taken.Add(1) {
				task := a.tasks[number%int64(len(a.tasks))]
				_, err = task.Enqueue(context.Background(), a.client, order{number, "ann@example.org", a.text})
			}
			ended <- err
		}()
	}
	for range goroutines {
		err = errors.Join(err, <-ended)
	}
	return err
}

// runProducer is a producing process. It reads numbers of jobs, and repeats each when it has enqueued them.
func runProducer(endpoint string, l load) error {
	app, err := connect(endpoint, l)
	if err != nil {
		return err
	}
	for {
		var count int64
		if _, err := fmt.Scanln(&count); err != nil {
			return nil // The round has ended.
		}
		if err := app.produce(count, l.producers); err != nil {
			return err
		}
		fmt.Println(count)
	}
}

// A child is a process in runProducer.
type child struct {
	command *exec.Cmd
	stdin   io.WriteCloser
	stdout  io.Reader
}

func startProducer(endpoint string, l load) (c *child, err error) {
	c = &child{command: exec.Command("/proc/self/exe", "-loads", l.name, "-produce-for", endpoint)}
	c.command.Stderr = os.Stderr
	if c.stdin, err = c.command.StdinPipe(); err != nil {
		return nil, err
	}
	if c.stdout, err = c.command.StdoutPipe(); err != nil {
		return nil, err
	}
	return c, c.command.Start()
}

func (c *child) stop() {
	c.stdin.Close()
	c.command.Wait()
}

func produceIn(children []*child, count int64) error {
	for index, c := range children {
		// If this fails, so does reading the answer.
		fmt.Fprintln(c.stdin, (count+int64(index))/int64(len(children)))
	}
	for _, c := range children {
		if _, err := fmt.Fscanln(c.stdout, new(int64)); err != nil {
			return fmt.Errorf("a producing process failed: %w", err)
		}
	}
	return nil
}
