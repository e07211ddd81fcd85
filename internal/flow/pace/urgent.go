package pace

import "context"

type urgentKey struct{}

// Urgent marks a context, to say that clients wait for work that would otherwise be background work.
func Urgent(ctx context.Context) context.Context { return context.WithValue(ctx, urgentKey{}, true) }

// IsUrgent reports whether a context comes from the function Urgent.
func IsUrgent(ctx context.Context) bool { return ctx.Value(urgentKey{}) != nil }
