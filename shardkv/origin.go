package shardkv

import (
	"context"
	"sync/atomic"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/flow/admit/admitrpc"
)

// origin describes the gRPC call in which requests have arrived. It is nil for the requests of this node's own client.
type origin struct {
	ctx context.Context
	// client is the connection of a client. It is nil if the caller is a node.
	client *admit.Owner
	// isUnary is true for KV.Do, whose request needs no group.
	isUnary bool
	// batch is nil unless the call is KV.Batch.
	batch *batchStream
	// queuedBytes is the size of the responses that a stream has not passed to gRPC yet.
	queuedBytes atomic.Int64
	// waitingRequests is the number of requests that wait for memory or a processor, or run after such a wait.
	waitingRequests atomic.Int64
}

func newOrigin(ctx context.Context) *origin { return &origin{ctx: ctx, client: admit.OwnerOf(ctx)} }

func (o *origin) isClient() bool { return o != nil && o.client != nil }

// hasEnded reports whether the gRPC call has ended, so that no response can reach the caller.
func (o *origin) hasEnded() bool { return o != nil && o.ctx.Err() != nil }

func (o *origin) addWaiting(requests int) {
	if o != nil {
		o.waitingRequests.Add(int64(requests))
	}
}

// keepAlive sends a keepalive, if the caller has a stream.
func (o *origin) keepAlive() {
	if o != nil && o.batch != nil {
		o.batch.keepaliveDue.Store(true)
		wakeup.Send(o.batch.arrived)
	}
}

// tagOf identifies the client connection to which a request is charged. A client's request is charged to
// its own connection. Only a node may name another one, when it forwards a request.
func (o *origin) tagOf(q *flotillav1.Request) admit.Tag {
	if o.isClient() {
		return o.client.Tag()
	}
	return admit.Tag(q.GetOwner())
}

// hasMemoryFor reports whether another response of the given length can be sent to the client without waiting for
// memory.
func (o *origin) hasMemoryFor(length int) bool {
	unsent := int(o.queuedBytes.Load()) + admitrpc.UnsentBytes(o.ctx)
	return unsent+length <= o.client.Allowance() || o.client.Fits(length)
}

// messageMemory keeps the memory reservation of a message until none of its requests needs
// it.
type messageMemory struct {
	requests atomic.Int64
	release  func()
}

// keepMessage takes over the memory reservation of the message that was received last.
func (o *origin) keepMessage(requests int) *messageMemory {
	if !o.isClient() || requests == 0 {
		return nil
	}
	m := &messageMemory{release: admitrpc.KeepRequestMemory(o.ctx)}
	m.requests.Store(int64(requests))
	return m
}

// releaseMessage gives up the call's share in the memory reservation of its message.
// Further calls do nothing.
func (c *call) releaseMessage() {
	if c.message != nil && !c.released.Swap(true) {
		c.message.releaseShare()
	}
}

// releaseShare gives up the share of one request. It accepts a nil receiver.
func (m *messageMemory) releaseShare() {
	if m != nil && m.requests.Add(-1) == 0 {
		m.release()
	}
}

// lacksMemoryFor reports whether the node has to refuse a request or response of the given size for lack of memory.
// That applies only if it is large, and if the call has arrived over gRPC and is charged to a client's connection.
func (c *call) lacksMemoryFor(bytes int) bool {
	return bytes > admit.AllowanceMax && c.origin != nil && c.owner != 0 && c.server.options.Gate.Short()
}

// refuseForMemory returns the response for a call for which lacksMemoryFor is true.
func (c *call) refuseForMemory() *flotillav1.Response {
	s := c.server
	s.options.Gate.ByTag(c.owner).CountRefusal()
	return busy("node %d has no free memory (see flotilla top, and start --memory)", s.options.Self())
}
