package access

import "context"

// Caller is who has sent a gRPC call.
type Caller interface {
	// User returns the caller's user as it is now. It returns nil if nothing has to be checked, as for a node.
	User() *User
	// Name is what the record of an order calls its author, "" if a node has made it by itself.
	Name() string
	// Refused records a refusal.
	Refused(*Refusal)
}

type callerKey struct{}

// WithCaller returns the context of a call.
func WithCaller(ctx context.Context, c Caller) context.Context {
	return context.WithValue(ctx, callerKey{}, c)
}

// CallerOf returns who has sent a call. One without a caller comes from the node itself.
func CallerOf(ctx context.Context) Caller {
	if c, is := ctx.Value(callerKey{}).(Caller); is {
		return c
	}
	return OnBehalfOf("")
}

// OnBehalfOf is the node itself, when it acts for a user whose rights it has checked.
type OnBehalfOf string

// User implements Caller.
func (OnBehalfOf) User() *User { return nil }

// Name implements Caller.
func (name OnBehalfOf) Name() string { return string(name) }

// Refused implements Caller.
func (OnBehalfOf) Refused(*Refusal) {}

// NameHeader is the gRPC header in which a node that passes an order on names its author.
const NameHeader = "flotilla-user-bin"
