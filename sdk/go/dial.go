package campanile

// A connection to a host that was found before must not depend on DNS, or a slow lookup would cost a worker its leases.

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"net/url"
	"sync"
	"time"
)

const (
	lookupTimeout  = 30 * time.Second
	lookupPatience = 250 * time.Millisecond // After it, the host's last addresses are used.
	connectTimeout = 5 * time.Second        // Without the lookup.
	connectStagger = 250 * time.Millisecond // After it, the host's next address is tried too.
)

type dialer struct {
	lookUpHost func(ctx context.Context, host string) ([]string, error)
	addresses  sync.Map // The result of each host's last successful lookup.
}

// lookUpHost uses LookupIPAddr, whose concurrent calls for one host share a query.
func lookUpHost(ctx context.Context, host string) (addresses []string, err error) {
	found, err := net.DefaultResolver.LookupIPAddr(ctx, host)
	for _, address := range found {
		addresses = append(addresses, address.String())
	}
	return addresses, err
}

func (d *dialer) dial(ctx context.Context, network, address string) (net.Conn, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	addresses, err := d.resolve(ctx, host)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: network, Err: err}
	}
	return connect(ctx, network, addresses, port)
}

// resolveAll finds the nodes before a failover needs them.
func (d *dialer) resolveAll(ctx context.Context, endpoints []string) {
	for _, endpoint := range endpoints {
		if u, err := url.Parse(endpoint); err == nil {
			go d.resolve(ctx, u.Hostname())
		}
	}
}

// resolve lets a slow lookup continue, so that the next connection gets a changed address.
func (d *dialer) resolve(ctx context.Context, host string) ([]string, error) {
	if _, err := netip.ParseAddr(host); err == nil {
		return []string{host}, nil
	}
	var impatient <-chan time.Time
	if _, isKnown := d.addresses.Load(host); isKnown {
		impatient = time.After(lookupPatience)
	}
	ended := make(chan error, 1)
	go func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lookupTimeout)
		defer cancel()
		addresses, err := d.lookUpHost(ctx, host)
		if err == nil && len(addresses) > 0 {
			d.addresses.Store(host, addresses)
		}
		ended <- err
	}()
	var err error
	select {
	case err = <-ended:
	case <-impatient:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if addresses, isKnown := d.addresses.Load(host); isKnown {
		return addresses.([]string), nil
	}
	return nil, cmp.Or[error](err, &net.DNSError{Err: "no address", Name: host})
}

// connect returns the first connection that one of the addresses accepts.
func connect(ctx context.Context, network string, addresses []string, port string) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	connected := make(chan net.Conn)
	failed := make(chan error, len(addresses))
	try := func(address string) {
		conn, err := (&net.Dialer{Timeout: connectTimeout}).DialContext(ctx, network, net.JoinHostPort(address, port))
		if err != nil {
			failed <- err
			return
		}
		select {
		case connected <- conn:
		case <-ctx.Done():
			conn.Close()
			failed <- ctx.Err()
		}
	}
	var err error
	for next, failures := 0, 0; failures < len(addresses); next++ {
		if next < len(addresses) {
			go try(addresses[next])
		}
		select {
		case conn := <-connected:
			return conn, nil
		case err = <-failed:
			failures++
		case <-time.After(connectStagger):
		}
	}
	return nil, err
}
