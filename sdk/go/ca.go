package campanile

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
)

// A caFile holds the last valid content of a file with CA certificates.
type caFile struct {
	path string

	mu    sync.Mutex
	pem   []byte
	roots *x509.CertPool
}

func readCAFile(path string) (*caFile, error) {
	pem, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("campanile: cannot read the CA file: %w", err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("campanile: the CA file %s has no certificate in PEM format", path)
	}
	// filepath.Abs would resolve ".." wrongly after a symbolic link.
	if directory, err := os.Getwd(); err == nil && !filepath.IsAbs(path) {
		path = directory + string(filepath.Separator) + path
	}
	return &caFile{path: path, pem: pem, roots: roots}, nil
}

// reload returns the same pool until the file has other valid content. It does not read a pipe again.
func (f *caFile) reload() *x509.CertPool {
	var pem []byte
	info, err := os.Stat(f.path)
	if err == nil && info.Mode().IsRegular() {
		pem, err = os.ReadFile(f.path)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if err == nil && !bytes.Equal(pem, f.pem) {
		if roots := x509.NewCertPool(); roots.AppendCertsFromPEM(pem) {
			f.pem = pem
			f.roots = roots
		}
	}
	return f.roots
}

var errCAChanged = errors.New("the CA file has changed")

// A caTransport reads the CA file before each new connection, and replaces its [http.Transport] after a change. The
// roots of a transport are fixed, and its DialTLSContext would not apply to a proxy's tunnel.
type caTransport struct {
	file    *caFile
	dialer  *dialer
	current atomic.Pointer[http.Transport]
}

func newCATransport(file *caFile, dialer *dialer) *caTransport {
	t := &caTransport{file: file, dialer: dialer}
	t.current.Store(t.trusting(file.reload()))
	return t
}

func (t *caTransport) trusting(roots *x509.CertPool) *http.Transport {
	transport := newTransport(roots, t.dialer)
	transport.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
		latest := t.file.reload()
		if latest == roots {
			return t.dialer.dial(ctx, network, address)
		}
		t.current.CompareAndSwap(transport, t.trusting(latest))
		transport.CloseIdleConnections()
		return nil, errCAChanged
	}
	return transport
}

// RoundTrip needs a request with GetBody.
func (t *caTransport) RoundTrip(request *http.Request) (*http.Response, error) {
	for {
		response, err := t.current.Load().RoundTrip(request)
		if !errors.Is(err, errCAChanged) {
			return response, err
		}
		request = request.Clone(request.Context())
		if request.Body, err = request.GetBody(); err != nil {
			return nil, err
		}
	}
}

func (t *caTransport) CloseIdleConnections() { t.current.Load().CloseIdleConnections() }
