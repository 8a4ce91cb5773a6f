// Package devnode starts a real node on loopback, for the tests and the benchmark.
package devnode

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
)

// A Node is `campanile dev` with one node.
type Node struct {
	Endpoints []string `json:"endpoints"`
	// Keys is the directory of the CA and the token, with the flag --secure.
	Keys string `json:"keys"`

	command   *exec.Cmd
	directory string
}

// Start runs the binary that CAMPANILE_BINARY names, with these further arguments.
func Start(arguments ...string) (*Node, error) {
	binary := os.Getenv("CAMPANILE_BINARY")
	if binary == "" {
		return nil, errors.New("set CAMPANILE_BINARY to the path of campanile")
	}
	directory, err := os.MkdirTemp("", "campanile-go-")
	if err != nil {
		return nil, err
	}
	common := []string{"--json", "dev", "--nodes=1", fmt.Sprint("--base-port=", freePort()), "--data=" + directory + "/data"}
	command := exec.Command(binary, append(common, arguments...)...)
	command.Env = slices.DeleteFunc(os.Environ(), func(entry string) bool { return strings.HasPrefix(entry, "CAMPANILE_") })
	// A test that panics or times out stops no node.
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	var stderr strings.Builder
	command.Stderr = &stderr
	stdout, err := command.StdoutPipe()
	if err == nil {
		err = command.Start()
	}
	if err != nil {
		return nil, errors.Join(err, os.Remove(directory))
	}
	node := &Node{command: command, directory: directory}
	if err := json.NewDecoder(stdout).Decode(node); err != nil {
		node.Stop()
		return nil, fmt.Errorf("the node did not start: %w\n%s", err, &stderr)
	}
	return node, nil
}

// Pid returns the id of the process of `campanile dev`.
func (n *Node) Pid() int { return n.command.Process.Pid }

// Stop stops the node, and deletes its data.
func (n *Node) Stop() {
	n.command.Process.Signal(syscall.SIGTERM)
	n.command.Wait()
	os.RemoveAll(n.directory)
}

// reservations keeps the sockets from the garbage collector, which would close them.
var reservations = make(chan net.PacketConn, 1000)

// freePort returns a port for the API, below the ephemeral range. The port 100 above it is free for peers.
func freePort() int {
	for {
		if port := 20_000 + rand.IntN(11_000); reserve(port) && reserve(port+100) {
			return port
		}
	}
}

// reserve claims a free TCP port by holding the UDP port of that number, which the tests of all processes respect.
func reserve(port int) bool {
	address := fmt.Sprint("127.0.0.1:", port)
	reservation, err := net.ListenPacket("udp4", address)
	if err != nil {
		return false
	}
	reservations <- reservation
	probe, err := net.Listen("tcp4", address)
	return err == nil && probe.Close() == nil
}
