package campanile

import (
	"errors"
	"net/http"
	"time"
)

// The client's own error codes. The cluster's are listed in docs/errors.
const (
	// CodeUnreachable means that no node answered, and that nothing was written.
	CodeUnreachable = "unreachable"
	// CodeOutcomeUnknown means that a write may or may not have happened.
	CodeOutcomeUnknown = "outcome_unknown"
	// CodeInvalidResponse means that something other than a node answered, such as a proxy.
	CodeInvalidResponse = "invalid_response"
	// CodeRunErased means that a run has succeeded, but that its result is erased.
	CodeRunErased = "run_erased"
	// CodeTokenUnavailable means that [Config.TokenSource] failed.
	CodeTokenUnavailable = "token_unavailable"
)

const (
	codeUnknownField = "unknown_field"
	upgradeAdvice    = "if the field is spelled correctly, upgrade the nodes: an SDK needs nodes of its own release or later"
)

// An Error is a failed call. Unless its code is [CodeOutcomeUnknown], the call has written nothing.
type Error struct {
	Code   string `json:"code"`
	Detail string `json:"detail"`
	// Field names the part of the request that was refused, if the node said so.
	Field string `json:"field"`
	// Status is the HTTP status, or 0 if there was no response.
	Status int `json:"status"`
	// Retryable says that the same call may succeed later.
	Retryable bool `json:"retryable"`
	// Key is the idempotency key of a call whose outcome is unknown. Repeating the call with [WithKey] is safe.
	Key string `json:"-"`

	cause      error
	retryAfter time.Duration
	wasCut     bool // The request may have been sent, and got no whole response.
}

func (e *Error) Error() string {
	text := "campanile: " + e.Code + ": "
	if e.Field != "" {
		text += e.Field + ": "
	}
	text += e.Detail
	if e.Code == codeUnknownField {
		text += " (" + upgradeAdvice + ")"
	}
	return text
}

// Unwrap returns the cause, such as a network error or the context's.
func (e *Error) Unwrap() error { return e.cause }

// ErrorCode returns the code of the [Error] in err's chain, or "" if there is none.
func ErrorCode(err error) string { return asError(err).Code }

// asError returns the Error in err's chain, or an empty one.
func asError(err error) *Error {
	e := &Error{}
	errors.As(err, &e)
	return e
}

// mayHaveApplied reports whether a node's error leaves open what became of a write.
func (e *Error) mayHaveApplied() bool { return e.Code == CodeOutcomeUnknown || e.Code == "internal" }

// isBusy reports whether the whole cluster is busy, so that trying another node at once cannot help.
func (e *Error) isBusy() bool { return e.Code == "overloaded" || e.Code == "catching_up" }

// isTransient reports whether the client tries again by itself after this error.
func (e *Error) isTransient() bool {
	switch e.Code {
	case CodeUnreachable, "no_leader", "not_ready", "clock_skew", "shutting_down", "rate_limited", "disk_full":
		return true
	case CodeInvalidResponse:
		return e.Retryable
	}
	return e.isBusy() || e.mayHaveApplied()
}

// isInvalid reports whether the same body would always be refused. A node accepts an unknown field once it is upgraded.
func (e *Error) isInvalid() bool {
	switch e.Status {
	case http.StatusBadRequest, http.StatusRequestEntityTooLarge, http.StatusUnprocessableEntity:
		return e.Code != codeUnknownField
	}
	return false
}

// lacksRoute reports whether a proxy does not pass the request's path to a node.
func (e *Error) lacksRoute() bool {
	return e.Status == http.StatusMethodNotAllowed ||
		e.Status == http.StatusNotFound && (e.Code == "not_found" || e.Code == CodeInvalidResponse)
}

func notSent(cause error) *Error {
	return &Error{Code: CodeUnreachable, Detail: "not sent: " + cause.Error(), Retryable: true, cause: cause}
}

func outcomeUnknown(cause error, key string) *Error {
	detail := "the write may or may not have happened (" + cause.Error() + ")"
	return &Error{Code: CodeOutcomeUnknown, Detail: detail, Retryable: true, Key: key, cause: cause}
}
