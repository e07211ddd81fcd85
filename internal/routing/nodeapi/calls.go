package nodeapi

import (
	"context"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/snapshot"
	"github.com/flotilla-kv/flotilla/internal/routing"
)

// Methods holds the unexported methods of a client that this package calls. They use database 0.
type Methods struct {
	Submit       func(request *flotillav1.Request, lane *routing.Lane, done func(*flotillav1.Response, error))
	Forward      func(ctx context.Context, request *flotillav1.Request) *flotillav1.Response
	ReadTogether func(timeout time.Duration, lane *routing.Lane, scope snapshot.Scope, read func(*snapshot.Snapshot) error) error
}

// ClientField is embedded in client.Client.
type ClientField struct{ methods Methods }

// NewClientField returns the field for a client with the given methods.
func NewClientField(m Methods) ClientField { return ClientField{m} }

func (f *ClientField) nodeMethods() *Methods { return &f.methods }

// Client is a *client.Client.
type Client interface{ nodeMethods() *Methods }

// Lane keeps requests in order. If two requests have keys in the same shard, the one submitted first takes effect first,
// even if it has to be retried. The results of puts may lack their versions, as with client.Txn.SkipVersions.
type Lane struct {
	client *Methods
	order  routing.Lane
}

// NewLane returns a lane of the client. It need not be closed.
func NewLane(c Client) *Lane { return &Lane{client: c.nodeMethods()} }

// SetSerial says that the caller keeps the order itself: it submits a request when those that must come first have
// ended. Requests that are in progress together then have no order, which saves time. The lane still makes sure that a
// write with an unknown outcome takes effect before later requests for its shard, or not at all. Call SetSerial before
// the first Submit.
func (l *Lane) SetSerial() { l.order.Serial = true }

// Submit is like client.Client.Submit, but keeps the order of the lane. Concurrent calls have no order.
func (l *Lane) Submit(request *flotillav1.Request, done func(*flotillav1.Response, error)) {
	l.client.Submit(request, &l.order, done)
}

// ReadTogether calls the function read until all its requests have seen one moment. The function must mark each with the
// snapshot, which is nil below feature level 9, and return the error of a request that fails. The lane must be serial.
// The timeout is for each of the other requests that this takes.
func (l *Lane) ReadTogether(timeout time.Duration, scope snapshot.Scope, read func(*snapshot.Snapshot) error) error {
	return l.client.ReadTogether(timeout, &l.order, scope, read)
}

// Forward runs a request of another program that names no group, and returns the response for that program. A node uses
// it for such a request to KV.Do. It has the rights of the client, so the caller must check the program's rights first,
// and set the Keys of each Run. Failures are responses too. They never ask for routing, as NOT_LEADER and MOVED would.
//
// Unlike Submit, Forward keeps the Session of a write, so the write takes effect once even if the program repeats it
// through another client. It covers all shards that the request concerns, or responds with INVALID:
//
//   - Keys of several shards are used in one transaction. If it writes, it must have no Session.
//   - A Scan returns one page of all shards in key order, or counts the keys of its whole range. It must be the only
//     operation.
//   - A Clear is refused.
//
// The last two rules do not apply if the prefix has a whole tag, and all other keys are in the shard of that tag.
//
// From feature level 9 on, a request with several operations changes nothing if one fails, unless it has Independently.
//
// The context sets the time limit, and TimeoutMs is not used. The request must not be changed during the call.
func Forward(ctx context.Context, c Client, request *flotillav1.Request) *flotillav1.Response {
	return c.nodeMethods().Forward(ctx, request)
}
