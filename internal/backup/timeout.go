package backup

import (
	"context"
	"time"
)

// adaptiveTimeout counts how often a call's timeout has been doubled. The duration of a call depends on its data and on
// the link, so with a fixed timeout it might never succeed.
type adaptiveTimeout int

const doublingsMax = 8

// call runs the function do with the current timeout. It doubles the timeout if the call times out. If the call
// succeeds quickly, it halves the timeout, down to base.
func (s *adaptiveTimeout) call(ctx context.Context, base time.Duration, do func(context.Context) error) error {
	limit := base << *s
	began := time.Now()
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	err := do(ctx)
	switch took := time.Since(began); {
	case err != nil && took > limit*9/10:
		// The node also knows the deadline, and may give up slightly earlier.
		*s = min(*s+1, doublingsMax)
	case err == nil && took < limit/8:
		*s = max(*s-1, 0)
	}
	return err
}
