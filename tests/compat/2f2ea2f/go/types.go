// Compiles only while the SDK exports every value and field of release 0.4, each field with its type.
package main

import (
	"campanile"
	"context"
	"encoding/json"
	"net/http"
	"time"
)

var _ = []error{campanile.ErrCancelled, campanile.ErrLeaseLost, campanile.ErrShutdown, campanile.ErrSignature}

const _ string = campanile.CodeUnreachable + campanile.CodeOutcomeUnknown + campanile.CodeInvalidResponse +
	campanile.CodeTokenUnavailable

func are[T any](...*T) {}

func _(v *campanile.BatchError) {
	are[[]error](&v.Errors)
	are[string](&v.Key)
}

func _(v *campanile.Config) {
	are[[]string](&v.Endpoints)
	are[string](&v.Namespace, &v.Token, &v.CAFile)
	are[func(context.Context) (string, error)](&v.TokenSource)
	are[time.Duration](&v.Timeout)
	are[http.RoundTripper](&v.Transport)
}

func _(v *campanile.Definition) {
	are[string](&v.Queue, &v.Cron, &v.TimeZone)
	are[time.Duration](&v.Every, &v.Timeout)
	are[int](&v.MaxAttempts)
	are[map[string]any](&v.Fields)
}

func _(v *campanile.TaskInfo) {
	are[string](&v.ID, &v.Name, &v.State, &v.Change)
	are[int](&v.Version)
	are[[]campanile.Warning](&v.Warnings)
	are[map[string]any](&v.Fields)
}

func _(v *campanile.Warning) {
	are[string](&v.Code, &v.Message)
}

func _(v *campanile.Event) {
	are[string](&v.ID, &v.Source, &v.Type, &v.Subject)
	are[time.Time](&v.Time)
	are[any](&v.Data)
}

func _(v *campanile.EventResult) {
	are[string](&v.ID)
	are[bool](&v.Duplicate)
	are[int](&v.Matched)
}

func _(v *campanile.Error) {
	are[string](&v.Code, &v.Detail, &v.Field, &v.Key)
	are[int](&v.Status)
	are[bool](&v.Retryable)
}

func _(v *campanile.Job) {
	are[string](&v.RunID, &v.Task, &v.Queue, &v.Occurrence, &v.Traceparent, &v.Tracestate)
	are[int](&v.Attempt)
	are[uint64](&v.FencingToken)
	are[time.Time](&v.ScheduledAt)
	are[json.RawMessage](&v.Payload, &v.Checkpoint)
	are[*campanile.Step](&v.Step)
	are[*campanile.Part](&v.Part)
	are[map[string]any](&v.Event)
}

func _(v *campanile.Step) {
	are[string](&v.Workflow, &v.RunID, &v.Name)
	are[int](&v.Item)
	are[bool](&v.Undo)
}

func _(v *campanile.Part) {
	are[string](&v.Of)
	are[int](&v.Index, &v.Total)
}

func _(v *campanile.Request) {
	are[string](&v.Method, &v.Path)
	are[http.Header](&v.Header)
	are[any](&v.Body)
	are[bool](&v.Idempotent)
	are[time.Duration](&v.Wait)
}

func _(v *campanile.Run) {
	are[string](&v.ID, &v.Occurrence, &v.Task, &v.State, &v.Error, &v.Stack, &v.OutputTail)
	are[json.RawMessage](&v.Payload, &v.Output)
	are[map[string]string](&v.Labels)
	are[int](&v.Priority)
	are[float64](&v.Progress)
	are[time.Time](&v.DueAt, &v.FinishedAt)
	are[[]campanile.Attempt](&v.Attempts)
}

func _(v *campanile.Attempt) {
	are[int](&v.Number)
	are[string](&v.Result, &v.Error)
	are[time.Time](&v.EndedAt)
}

func _(v *campanile.LogQuery) {
	are[int](&v.Attempt)
	are[int64](&v.From)
	are[time.Duration](&v.Wait)
}

func _(v *campanile.LogPage) {
	are[int](&v.Attempt)
	are[[]campanile.LogLine](&v.Lines)
	are[int64](&v.Next)
	are[bool](&v.Ended)
	are[[]int](&v.Unreachable)
}

func _(v *campanile.LogLine) {
	are[int64](&v.Number)
	are[string](&v.Text)
	are[bool](&v.Error)
}

func _(v *campanile.Triggered) {
	are[string](&v.RunID, &v.Occurrence)
	are[time.Time](&v.DueAt)
	are[bool](&v.Deduplicated)
}

func _(v *campanile.Webhook) {
	are[string](&v.ID, &v.RunID, &v.Task)
	are[[]byte](&v.Body)
	are[int](&v.Attempt)
	are[uint64](&v.FencingToken)
}

func _(v *campanile.Worker) {
	are[*campanile.Client](&v.Client)
	are[[]string](&v.Queues)
	are[int](&v.Concurrency)
	are[time.Duration](&v.Lease, &v.DrainTimeout)
	are[string](&v.Name)
	are[map[string]string](&v.Labels)
	are[campanile.Handler](&v.Default)
	are[func(error)](&v.OnError)
}
