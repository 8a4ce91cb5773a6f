package campanile

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	webhookTolerance = 5 * time.Minute
	maxWebhookBytes  = 4 << 20
)

// ErrSignature means that a request is not a recent webhook with a valid signature. Respond with 401.
var ErrSignature = errors.New("campanile: the webhook is not genuine")

// A Webhook is one attempt of a run with an "http" target. The signature covers ID and Body.
type Webhook struct {
	// ID is the same in every attempt of an occurrence. Store it with the effect, to drop duplicates.
	ID string
	// Body is the run's payload, by default as JSON.
	Body    []byte
	RunID   string
	Task    string
	Attempt int
	// FencingToken is higher in each later attempt of the run.
	FencingToken uint64
}

// VerifyWebhook reads the request's body, and checks that one of the secrets has signed it within five minutes of now.
// If not, the error wraps [ErrSignature].
func VerifyWebhook(r *http.Request, secrets ...string) (*Webhook, error) {
	keys, err := decodeSecrets(secrets)
	if err != nil {
		return nil, err
	}
	id := r.Header.Get("Webhook-Id")
	timestamp := r.Header.Get("Webhook-Timestamp")
	seconds, err := strconv.ParseInt(timestamp, 10, 64)
	if id == "" || err != nil {
		return nil, fmt.Errorf("%w: it has no webhook-id, or no valid webhook-timestamp", ErrSignature)
	}
	if time.Since(time.Unix(seconds, 0)).Abs() > webhookTolerance {
		return nil, fmt.Errorf("%w: webhook-timestamp is more than %v from now", ErrSignature, webhookTolerance)
	}
	body, err := io.ReadAll(http.MaxBytesReader(nil, r.Body, maxWebhookBytes))
	if err != nil {
		return nil, fmt.Errorf("campanile: cannot read the webhook's body: %w", err)
	}
	signatures := strings.Fields(strings.Join(r.Header.Values("Webhook-Signature"), " "))
	hasSigned := func(key []byte) bool {
		mac := hmac.New(sha256.New, key)
		fmt.Fprintf(mac, "%s.%s.%s", id, timestamp, body)
		expected := []byte("v1," + base64.StdEncoding.EncodeToString(mac.Sum(nil)))
		return slices.ContainsFunc(signatures, func(given string) bool { return hmac.Equal([]byte(given), expected) })
	}
	if !slices.ContainsFunc(keys, hasSigned) {
		return nil, fmt.Errorf("%w: no signature matches the body and a secret", ErrSignature)
	}
	attempt, attemptErr := strconv.Atoi(r.Header.Get("Campanile-Attempt"))
	token, tokenErr := strconv.ParseUint(r.Header.Get("Campanile-Fencing-Token"), 10, 64)
	if attemptErr != nil || tokenErr != nil {
		return nil, fmt.Errorf("%w: campanile-attempt or campanile-fencing-token is not an integer", ErrSignature)
	}
	return &Webhook{id, body, r.Header.Get("Campanile-Run-Id"), r.Header.Get("Campanile-Task"), attempt, token}, nil
}

func decodeSecrets(secrets []string) ([][]byte, error) {
	if len(secrets) == 0 {
		return nil, errors.New("campanile: no signing secret was given")
	}
	var keys [][]byte
	for _, secret := range secrets {
		text, hasPrefix := strings.CutPrefix(secret, "whsec_")
		key, err := base64.RawStdEncoding.DecodeString(strings.TrimRight(text, "="))
		if !hasPrefix || err != nil || len(key) < 24 || len(key) > 64 {
			return nil, errors.New("campanile: a signing secret must be whsec_ followed by 24 to 64 bytes in base64")
		}
		keys = append(keys, key)
	}
	return keys, nil
}
