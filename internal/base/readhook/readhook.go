package readhook

import "context"

// Hooks apply to the reads of one call of Submit. Both must be set.
type Hooks struct {
	// OnOutcome gets the name of each attempt's outcome.
	OnOutcome func(name string)
	// Detach takes over a read that would get a goroutine of its own. It may call resume once, at any time.
	Detach func(resume func())
}

type contextKey struct{}

// With returns a context that has the hooks.
func With(ctx context.Context, h *Hooks) context.Context {
	return context.WithValue(ctx, contextKey{}, h)
}

// Of returns the hooks of a context, or nil.
func Of(ctx context.Context) *Hooks {
	h, _ := ctx.Value(contextKey{}).(*Hooks)
	return h
}
