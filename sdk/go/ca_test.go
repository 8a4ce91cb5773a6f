package campanile

import (
	"crypto/tls"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"sync/atomic"
	"syscall"
	"testing"
)

func TestAClientFollowsItsCAFile(t *testing.T) {
	f := &fixture{T: t}
	makeCA := func() (string, *tls.Config) {
		keys := t.TempDir() + "/keys"
		f.ok(exec.Command(os.Getenv("CAMPANILE_BINARY"), "init", keys, "--cluster", "1=127.0.0.1:7801").Run())
		certificate := must(tls.LoadX509KeyPair(keys+"/node-1/node.pem", keys+"/node-1/node.key"))
		return string(must(os.ReadFile(keys + "/ca.pem"))), &tls.Config{Certificates: []tls.Certificate{certificate}}
	}
	oldCA, oldNode := makeCA()
	newCA, newNode := makeCA()
	var served atomic.Pointer[tls.Config]
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Write(must(io.ReadAll(r.Body)))
	}))
	server.Config.SetKeepAlivesEnabled(false)
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.TLS = &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return served.Load(), nil }}
	server.StartTLS()
	defer server.Close()

	directory := t.TempDir()
	file := directory + "/ca.pem"
	write := func(content string) { f.ok(os.WriteFile(file, []byte(content), 0o600)) }
	write(oldCA)
	t.Chdir(directory)
	client := must(NewClient(Config{Endpoints: []string{server.URL}, CAFile: "ca.pem"}))
	t.Chdir(t.TempDir())
	call := func(isHeartbeat bool) error {
		request := Request{Method: http.MethodPost, Path: "echo", Body: 1, once: patience, isHeartbeat: isHeartbeat}
		return client.Do(t.Context(), request, nil)
	}
	succeed := func() {
		t.Helper()
		f.ok(call(false))
		f.ok(call(true))
	}
	served.Store(oldNode)
	succeed()

	write(oldCA + newCA)
	served.Store(newNode)
	succeed()
	for _, invalid := range []string{"", newCA[:100]} {
		write(invalid)
		succeed()
	}
	f.ok(os.Remove(file))
	succeed()

	write(newCA)
	succeed()
	served.Store(oldNode)
	f.contains(call(false), "unknown authority")
	f.contains(call(true), "unknown authority")

	// A second read of the pipe would never end.
	f.ok(os.Remove(file))
	f.ok(syscall.Mkfifo(file, 0o600))
	go os.WriteFile(file, []byte(oldCA), 0o600)
	client = must(NewClient(Config{Endpoints: []string{server.URL}, CAFile: file}))
	succeed()
}
