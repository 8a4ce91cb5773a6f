// Compiles only while the SDK exports these types and fields of release 0.6, each field with its type.
package main

import (
	"campanile"
	"context"
	"time"
)

var (
	_ error                       = (*campanile.StepFailed)(nil)
	_ campanile.Body[int, string] = func(context.Context, int, string) (string, error) { return "", nil }
	_ []campanile.Branch
)

func are[T any](...*T) {}

func _(v *campanile.Definition) {
	are[bool](&v.Durable)
	are[[]string](&v.Calls)
}

func _(v *campanile.EnqueueCall) {
	are[string](&v.Task)
	are[[]*campanile.NewJob](&v.Jobs)
}

func _(v *campanile.Job) {
	are[bool](&v.IsLastAttempt)
	are[map[string]string](&v.Labels)
}

func _(v *campanile.NewJob) {
	are[any](&v.Payload)
	are[map[string]string](&v.Labels)
}

func _(v *campanile.StepFailed) {
	are[string](&v.Step, &v.Why)
}

func _(v *campanile.WaitOptions) {
	are[time.Duration](&v.Timeout)
	are[string](&v.Prompt, &v.Signal)
	are[any](&v.Data)
}

func _(v *campanile.Worker) {
	are[map[string]int](&v.Weights)
}
