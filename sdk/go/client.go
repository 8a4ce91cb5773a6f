// Package campanile is the Go SDK of the Campanile job scheduler.
//
// A [Client] calls the cluster. A [Task] enqueues typed jobs and reads their results, and a [Worker] does them.
// [VerifyWebhook] is for programs that receive runs as webhooks.
package campanile

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

// Config configures a [Client]. Every field is optional.
type Config struct {
	// Endpoints are the addresses of nodes, such as "https://a.example:7701". An entry may hold several, with commas
	// between them. The default is CAMPANILE_ENDPOINT, or else the nodes of `campanile dev`.
	Endpoints []string
	// Namespace defaults to CAMPANILE_NAMESPACE, or else "default".
	Namespace string
	// Token defaults to CAMPANILE_TOKEN.
	Token string
	// TokenSource replaces Token. It is called before every request, and from several goroutines.
	TokenSource func(context.Context) (string, error)
	// CAFile is a PEM file with the CAs to trust instead of the system's. The default is CAMPANILE_CA.
	// Each new connection reads it again. While it is missing or invalid, its last valid content applies.
	CAFile string
	// Timeout limits one call with all its retries. A call keeps trying for all of it. By default, it gives up
	// after six back-offs or 30 seconds.
	Timeout time.Duration
	// Transport replaces the client's own, and then CAFile is not used. It sees each call with the caller's context, so
	// concurrent calls of [Task.Enqueue] do not share requests.
	Transport http.RoundTripper
}

// A Client calls a cluster, and moves to another node when one fails. It is safe for concurrent use.
type Client struct {
	endpoints       []string
	namespacePath   string
	token           func(context.Context) (string, error)
	timeout         time.Duration
	hasOwnTimeout   bool
	transport       http.RoundTripper
	beatTransport   http.RoundTripper // No other call can take the connections of heartbeats.
	customTransport bool
	dialer          dialer
	middleware      []func(Enqueuer) Enqueuer
	enqueuer        Enqueuer // Nil without middleware.

	preferred       atomic.Int32 // The index of the endpoint that the next call tries first.
	longPolls       atomic.Int32
	hasLoggedOutage atomic.Bool
	sharing         sharing
}

// NewClient checks the configuration, and makes no request.
func NewClient(config Config) (*Client, error) {
	const devNodes = "127.0.0.1:7701,7702,7703"
	endpoints, err := parseEndpoints(cmp.Or(strings.Join(config.Endpoints, ","), os.Getenv("CAMPANILE_ENDPOINT"), devNodes))
	if err != nil {
		return nil, err
	}
	if config.Timeout < 0 {
		return nil, errors.New("campanile: Timeout is negative")
	}
	namespace := cmp.Or(config.Namespace, os.Getenv("CAMPANILE_NAMESPACE"), "default")
	c := &Client{
		endpoints:       endpoints,
		namespacePath:   "/v1/namespaces/" + url.PathEscape(namespace) + "/",
		token:           config.TokenSource,
		timeout:         cmp.Or(config.Timeout, 30*time.Second),
		hasOwnTimeout:   config.Timeout != 0,
		transport:       config.Transport,
		beatTransport:   config.Transport,
		dialer:          dialer{lookUpHost: lookUpHost},
		customTransport: config.Transport != nil,
	}
	if c.token == nil {
		token := cmp.Or(config.Token, os.Getenv("CAMPANILE_TOKEN"))
		c.token = func(context.Context) (string, error) { return token, nil }
	}
	if c.transport == nil {
		if path := cmp.Or(config.CAFile, os.Getenv("CAMPANILE_CA")); path == "" {
			c.transport = newTransport(nil, &c.dialer)
			c.beatTransport = newTransport(nil, &c.dialer)
		} else {
			file, err := readCAFile(path)
			if err != nil {
				return nil, err
			}
			c.transport = newCATransport(file, &c.dialer)
			c.beatTransport = newCATransport(file, &c.dialer)
		}
	}
	return c, nil
}

// newTransport speaks HTTP/1.1, so that a heartbeat never shares a connection with a stalled request.
func newTransport(roots *x509.CertPool, dialer *dialer) *http.Transport {
	return &http.Transport{
		Proxy:               http.ProxyFromEnvironment,
		DialContext:         dialer.dial,
		TLSClientConfig:     &tls.Config{RootCAs: roots},
		TLSHandshakeTimeout: 10 * time.Second,
		MaxIdleConnsPerHost: 256,
		IdleConnTimeout:     25 * time.Second, // Heartbeats are at most 20 seconds apart, and a node waits for 30.
		DisableCompression:  true,
	}
}

// parseEndpoints returns base URLs. A bare port reuses the rest of the preceding endpoint.
func parseEndpoints(list string) ([]string, error) {
	var endpoints []string
	var last *url.URL
	for item := range strings.FieldsSeq(strings.ReplaceAll(list, ",", " ")) {
		if strings.Contains(item, "@") {
			return nil, errors.New("campanile: an endpoint cannot contain credentials: use Token")
		}
		full := item
		if _, err := strconv.Atoi(item); err == nil {
			if last == nil {
				return nil, fmt.Errorf("campanile: the port %s has no host before it", item)
			}
			full = last.Scheme + "://" + net.JoinHostPort(last.Hostname(), item) + last.EscapedPath()
		} else if !strings.Contains(item, "://") {
			full = "http://" + item
		}
		u, err := url.Parse(full)
		if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" || strings.ContainsAny(full, "?#") {
			return nil, fmt.Errorf("campanile: the endpoint %q is not http://host:port or https://host:port", item)
		}
		last = u
		endpoints = append(endpoints, strings.TrimRight(u.String(), "/"))
	}
	if len(endpoints) == 0 {
		return nil, errors.New("campanile: the list of endpoints is empty")
	}
	return endpoints, nil
}

type traceKey struct{}

type trace struct{ parent, state string }

// WithTrace returns a context whose calls carry a W3C Trace Context. A handler's context has that of its run.
func WithTrace(ctx context.Context, traceparent, tracestate string) context.Context {
	return context.WithValue(ctx, traceKey{}, trace{traceparent, tracestate})
}

func traceOf(ctx context.Context) trace {
	t, _ := ctx.Value(traceKey{}).(trace)
	return t
}
