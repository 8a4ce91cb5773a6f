package campanile

// Code that returns no error after it has seen a stop has probably not finished its work, so it has not succeeded. A
// context cannot tell whether its Done channel is still read. In doubt, it is.

import (
	"context"
	"sync/atomic"
)

// A watchedContext notes whether its holder can have seen it end.
type watchedContext struct {
	context.Context
	attempt context.Context
	isSeen  atomic.Bool
}

func (l *lease) watch(ctx context.Context) *watchedContext {
	return &watchedContext{Context: ctx, attempt: l.ctx}
}

func (c *watchedContext) Done() <-chan struct{} {
	c.isSeen.Store(true)
	return c.Context.Done()
}

func (c *watchedContext) Err() error {
	err := c.Context.Err()
	if err != nil {
		c.isSeen.Store(true)
	}
	return err
}

// Value sees [context.Cause], which may ask for the context that has ended without calling Err.
func (c *watchedContext) Value(key any) any {
	value := c.Context.Value(key)
	if inner, ok := value.(context.Context); ok && inner.Err() != nil {
		c.isSeen.Store(true)
	}
	return value
}

// interruption returns why the attempt was stopped, if it was and the holder can have seen that.
func (c *watchedContext) interruption() error {
	if !c.isSeen.Load() {
		return nil
	}
	return context.Cause(c.attempt)
}
