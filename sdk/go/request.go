package campanile

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptrace"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

const (
	minTryTimeout = 10 * time.Second // One node gets a third of a call's timeout, and at least this.
	firstBackOff  = 100 * time.Millisecond
	maxBackOffs   = 6
	keyHeader     = "Idempotency-Key"
)

// A Request is a call of any route of the HTTP API, for [Client.Do].
type Request struct {
	// Method defaults to GET.
	Method string
	// Path includes the query, and is already escaped. It is relative to the client's namespace, as in "queues/mail",
	// unless it starts with a slash, as in "/v1/cluster".
	Path   string
	Header http.Header
	// Body is sent as JSON, and checked like a payload. A []byte is sent as it is.
	Body any
	// Idempotent allows the client to repeat a write whose response was lost. An unconditional PUT is always repeated.
	Idempotent bool
	// Wait extends the timeout of a request that a healthy node may hold this long, such as a long poll.
	Wait time.Duration

	once         time.Duration // If set, the request goes to one node, which has this time.
	maybeApplied bool          // An earlier request for the same write had no clear answer.
	isClaim      bool          // It has six back-offs whatever the timeout, so that the worker reports an outage.
	isHeartbeat  bool
	sentAt       time.Time // When the last try began.
}

// Do sends a request, with failover and retries. It decodes the response's JSON into out, unless out is nil. A *[]byte
// gets the body as it is.
func (c *Client) Do(ctx context.Context, req Request, out any) error { return c.do(ctx, &req, out) }

func (c *Client) do(ctx context.Context, req *Request, out any) error {
	req.Method = cmp.Or(req.Method, http.MethodGet)
	if !strings.HasPrefix(req.Path, "/") {
		req.Path = c.namespacePath + req.Path
	}
	if err := checkPath(req.Path); err != nil {
		return err
	}
	body, isRaw := req.Body.([]byte)
	if !isRaw && req.Body != nil {
		var err error
		if body, err = marshalWhole("Body", req.Body); err != nil {
			return fmt.Errorf("campanile: invalid request body: %w", err)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(req.once, c.timeout)+req.Wait)
	defer cancel()
	return c.send(ctx, req, body, out)
}

// checkPath refuses the segments that a proxy may remove, which would address another resource.
func checkPath(target string) error {
	path, _, _ := strings.Cut(target[1:], "?")
	for segment := range strings.SplitSeq(path, "/") {
		if segment == "" || segment == "." || segment == ".." {
			return fmt.Errorf("campanile: %q is not a valid name, in the path %s", segment, target)
		}
	}
	return nil
}

// send must never repeat a write that may have been applied, unless it is idempotent.
func (c *Client) send(ctx context.Context, req *Request, body []byte, out any) error {
	isConditional := req.Header.Get("If-Match") != "" || req.Header.Get("If-None-Match") != ""
	mayRepeat := req.Idempotent || req.Method == http.MethodPut && !isConditional
	index := c.preferred.Load()
	count := int32(len(c.endpoints))
	var last *Error
	for tries, backOffs := int32(1), 0; ; tries++ {
		failure, mayHaveArrived := c.try(ctx, c.endpoints[index], req, body, out)
		if failure == nil {
			c.preferred.Store(index)
			return nil
		}
		req.maybeApplied = req.maybeApplied || mayHaveArrived && req.Method != http.MethodGet
		// A node's error says more than a connection's.
		if last == nil || last.Status == 0 || failure.Code != CodeUnreachable {
			last = failure
		}
		if !failure.isTransient() && failure.Code != CodeInvalidResponse || errors.Is(ctx.Err(), context.Canceled) {
			break
		}
		// This call may have no time left, so the next one must not start at the same node either.
		c.preferred.CompareAndSwap(index, (index+1)%count)
		index = (index + 1) % count
		if !failure.isTransient() || req.once > 0 || req.maybeApplied && !mayRepeat {
			break
		}
		var delay time.Duration
		if failure.isBusy() || tries%count == 0 {
			delay = max(firstBackOff<<min(backOffs, maxBackOffs-1), last.retryAfter)
			backOffs++
		}
		if backOffs > maxBackOffs && (!c.hasOwnTimeout || req.isClaim) || !sleep(ctx, delay) {
			break
		}
	}
	if err := ctx.Err(); err != nil {
		last.cause = errors.Join(last.cause, err)
	}
	if req.maybeApplied {
		return outcomeUnknown(last, req.Header.Get(keyHeader))
	}
	return last
}

// try sends the request to one node. With a failure, it reports whether the request may still have had its effect.
func (c *Client) try(ctx context.Context, endpoint string, req *Request, body []byte, out any) (*Error, bool) {
	if err := ctx.Err(); err != nil {
		return notSent(err), false
	}
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(req.once, max(c.timeout/3, minTryTimeout))+req.Wait)
	defer cancel()
	token, err := c.token(ctx)
	if err != nil {
		return &Error{Code: CodeTokenUnavailable, Detail: err.Error(), cause: err}, false
	}
	var dialled, connected atomic.Bool
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GetConn: func(string) { dialled.Store(true) },
		GotConn: func(httptrace.GotConnInfo) { connected.Store(true) },
	})
	request, err := http.NewRequestWithContext(ctx, req.Method, endpoint+req.Path, bytes.NewReader(body))
	if err != nil {
		return &Error{Code: "invalid_field", Detail: err.Error(), cause: err}, false
	}
	if body != nil {
		request.Header.Set("Content-Type", "application/json")
	}
	if token = strings.TrimSpace(token); token != "" {
		request.Header.Set("Authorization", "Bearer "+token)
	}
	if t := traceOf(ctx); t.parent != "" {
		request.Header.Set("Traceparent", t.parent)
		if t.state != "" {
			request.Header.Set("Tracestate", t.state)
		}
	}
	maps.Copy(request.Header, req.Header)

	transport := c.transport
	if req.isHeartbeat {
		transport = c.beatTransport
	}
	req.sentAt = time.Now()
	response, err := transport.RoundTrip(request)
	var content []byte
	if err == nil {
		content, err = readBody(response)
		response.Body.Close()
	}
	if err != nil {
		if ctx.Err() != nil && connected.Load() && !c.customTransport {
			// What silenced this connection, such as a NAT that was reset, may have silenced the others.
			(&http.Client{Transport: transport}).CloseIdleConnections()
		}
		// Another transport may send a request without reporting its connection.
		mayHaveArrived := connected.Load() || c.customTransport && !dialled.Load()
		detail := endpoint + ": " + err.Error()
		return &Error{Code: CodeUnreachable, Detail: detail, Retryable: true, cause: err, wasCut: mayHaveArrived}, mayHaveArrived
	}
	return readResponse(endpoint, response, content, out)
}

// readBody allocates once for a body of a known and plausible length.
func readBody(response *http.Response) ([]byte, error) {
	const maxPlausible = 16 << 20
	buffer := bytes.NewBuffer(make([]byte, 0, min(max(response.ContentLength, 0), maxPlausible)+bytes.MinRead))
	_, err := buffer.ReadFrom(response.Body)
	return buffer.Bytes(), err
}

// readResponse must never take another program's response, such as a proxy's, for a success.
func readResponse(endpoint string, response *http.Response, content []byte, out any) (*Error, bool) {
	status := response.StatusCode
	isSuccess := status/100 == 2
	failure := &Error{}
	if isSuccess {
		if failure.cause = decode(status, content, out); failure.cause == nil {
			return nil, false
		}
		if refusal, isOfOnlyLine := failure.cause.(*Error); isOfOnlyLine {
			return refusal, refusal.mayHaveApplied()
		}
	}
	if seconds, err := strconv.ParseUint(response.Header.Get("Retry-After"), 10, 16); err == nil {
		failure.retryAfter = time.Duration(seconds) * time.Second
	}
	isProblem := strings.HasPrefix(response.Header.Get("Content-Type"), "application/problem+json")
	if !isSuccess && isProblem && json.Unmarshal(content, failure) == nil && failure.Code != "" {
		failure.Status = status
		return failure, failure.mayHaveApplied()
	}
	mayHaveArrived := isSuccess || status >= 500
	failure.Code = CodeInvalidResponse
	failure.Status = status
	failure.Detail = fmt.Sprintf("%s returned %d with a body that is not the API's", endpoint, status)
	failure.Retryable = mayHaveArrived || status == http.StatusTooManyRequests
	if mismatch, ok := errors.AsType[*json.UnmarshalTypeError](failure.cause); ok {
		failure.Detail = mismatch.Error()
		failure.Retryable = false
	}
	return failure, mayHaveArrived
}

// An answer is a response that knows a field which the API always sends.
type answer interface{ isComplete() bool }

var errIncomplete = errors.New("the response is incomplete")

func decode(status int, content []byte, out any) error {
	switch out := out.(type) {
	case *[]byte:
		*out = content
		return nil
	case func([]byte) error:
		return out(content)
	case answer:
		if err := json.Unmarshal(content, out); err != nil || out.isComplete() {
			return err
		}
		return errIncomplete
	}
	if status == http.StatusNoContent {
		return nil
	}
	if out == nil {
		out = new(json.RawMessage)
	}
	return json.Unmarshal(content, out)
}

// call is [Client.Do] for a response of type T.
func call[T any](ctx context.Context, c *Client, req Request) (*T, error) {
	out := new(T)
	if err := c.Do(ctx, req, out); err != nil {
		return nil, err
	}
	return out, nil
}
