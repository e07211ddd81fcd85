package client

import (
	"context"
	"sync"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/routing"
)

// A call with its request and response takes more than a kilobyte. Small calls can share one request, called a frame.
// For those, allocating that memory costs more than sending the call. So the most frequent kinds of calls are pooled.

// framePendings pools the calls whose request is already a frame, that is, has Request.Frame set.
var framePendings = sync.Pool{New: func() any { return &pendingCall{call: routing.Call{Memory: new(flotillav1.Response)}} }}

// newPending returns the call for a request that is submitted.
func newPending(q *flotillav1.Request) *pendingCall {
	if len(q.GetFrame()) == 0 {
		return &pendingCall{call: routing.Call{Request: q}}
	}
	p := framePendings.Get().(*pendingCall)
	p.call.Request = q
	return p
}

// release returns a delivered call to framePendings if it came from there and is reusable.
func (p *pendingCall) release() {
	if memory := p.call.Memory; memory != nil && p.call.Reusable() {
		*p = pendingCall{}
		memory.Frame = nil
		p.call.Memory = memory
		framePendings.Put(p)
	}
}

// keyCall holds all memory that a Get or a Put needs, in one allocation.
type keyCall struct {
	pendingCall
	request flotillav1.Request
	ops     [1]*flotillav1.Op
	op      flotillav1.Op
	asGet   flotillav1.Op_Get
	get     flotillav1.Get
	asPut   flotillav1.Op_Put
	put     flotillav1.Put
	key     [64]byte

	response flotillav1.Response
	results  [1]*flotillav1.Result
	result   flotillav1.Result
}

var keyCalls = sync.Pool{New: func() any { return new(keyCall) }}

func newKeyCall() *keyCall {
	k := keyCalls.Get().(*keyCall)
	k.ops[0] = &k.op
	k.request.Ops = k.ops[:]
	k.call.Request = &k.request
	k.results[0] = &k.result
	k.response.Results = k.results[:0]
	k.call.Memory = &k.response
	return k
}

func newGet(key string, options []ReadOption) *keyCall {
	k := newKeyCall()
	k.get.Key = append(k.key[:0], key...)
	k.asGet.Get = &k.get
	k.op.Op = &k.asGet
	applyRead(&k.request, options)
	return k
}

func newPut(key string, value []byte, options []PutOption) (*keyCall, mistakes) {
	k := newKeyCall()
	k.put.Key = append(k.key[:0], key...)
	k.put.Value = value
	k.asPut.Put = &k.put
	k.op.Op = &k.asPut
	return k, applyPut(&k.put, options)
}

// run is like Client.doChecked. The Result is valid only until k.release is called, but the bytes of its Value stay
// valid afterwards.
func (k *keyCall) run(ctx context.Context, c *Client, operation, key string) (*flotillav1.Result, error) {
	response, err := c.await(ctx, &k.pendingCall)
	return checkedResult(operation, key, answer{response, err})
}

// release returns k to the pool, unless a connection may still be sending the request.
func (k *keyCall) release() {
	if k.call.Reusable() {
		*k = keyCall{}
		keyCalls.Put(k)
	}
}
