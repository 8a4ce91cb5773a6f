package campanile

import (
	"bytes"
	"context"
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"errors"
	"strconv"
	"time"
)

// unescaped has the rules of json.Marshal without the escapes for HTML, which would count towards the cluster's limits.
var unescaped = jsonv2.JoinOptions(json.DefaultOptionsV1(), jsontext.EscapeForHTML(false))

func marshal(value any) ([]byte, error) { return jsonv2.Marshal(value, unescaped) }

// withoutNull turns JSON's null into no value, as the API does.
func withoutNull(value json.RawMessage) json.RawMessage {
	if string(value) == "null" {
		return nil
	}
	return value
}

// unmarshal leaves out unchanged if there is no value.
func unmarshal(value json.RawMessage, out any) error {
	if len(value) == 0 {
		return nil
	}
	return json.Unmarshal(value, out)
}

// marshalStored encodes an output or a checkpoint.
func marshalStored(name string, value any, limit int) (json.RawMessage, error) {
	encoded, err := marshalWhole(name, value)
	if err := checkSize(encoded, limit); err != nil {
		return nil, err
	}
	return encoded, err
}

// marshalStrict encodes a value that is sent later, when its caller can no longer be told of a refusal.
func marshalStrict(name string, value any, limit int) (json.RawMessage, error) {
	encoded, err := marshalStored(name, value, limit)
	if err == nil && encoded != nil && !jsontext.Value(encoded).IsValid() {
		err = errors.New("it has invalid Unicode, or a field twice")
	}
	return encoded, err
}

// A duration is sent in whole milliseconds, as the API requires. A negative one counts as zero.
type duration time.Duration

func (d duration) String() string {
	return strconv.FormatInt(max(time.Duration(d), 0).Round(time.Millisecond).Milliseconds(), 10) + "ms"
}

func (d duration) MarshalText() ([]byte, error) { return []byte(d.String()), nil }

func (d *duration) UnmarshalText(text []byte) error {
	if number, isDays := bytes.CutSuffix(text, []byte("d")); isDays {
		days, err := strconv.Atoi(string(number))
		*d = duration(days) * duration(24*time.Hour)
		return err
	}
	parsed, err := time.ParseDuration(string(text))
	*d = duration(parsed)
	return err
}

func formatInstant(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.UTC().Format("2006-01-02T15:04:05.000Z")
}

// A signal wakes one goroutine. Notifications that it has not yet received count as one.
type signal chan struct{}

func newSignal() signal { return make(signal, 1) }

func (s signal) notify() {
	select {
	case s <- struct{}{}:
	default:
	}
}

// wait returns at a notification or from timeout, which may be nil. It reports whether ctx is still live.
func (s signal) wait(ctx context.Context, timeout <-chan time.Time) bool {
	select {
	case <-s:
	case <-timeout:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// sleep reports whether ctx is still live after d.
func sleep(ctx context.Context, d time.Duration) bool {
	return signal(nil).wait(ctx, time.After(d))
}
