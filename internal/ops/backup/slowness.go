package backup

import (
	"context"
	"time"
)

// slowness is how often the time limit of a call has doubled. How long a call takes depends on its data and
// on the link, so with a fixed limit it might fail for ever.
type slowness int

const slownessMax = 8

// call runs do with a time limit. The next call gets twice the time if this one reaches it, and half of it,
// but at least base, if this one is far from it.
func (s *slowness) call(ctx context.Context, base time.Duration, do func(context.Context) error) error {
	limit, began := base<<*s, time.Now()
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	err := do(ctx)
	switch took := time.Since(began); {
	case err != nil && took > limit*9/10: // the node has the deadline too, and may be the first to give up
		*s = min(*s+1, slownessMax)
	case err == nil && took < limit/8:
		*s = max(*s-1, 0)
	}
	return err
}
