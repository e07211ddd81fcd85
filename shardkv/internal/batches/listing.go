package batches

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/limits"
)

// Scripts may ask which keys there are: KEYS, SCAN. The leader then lists the keys of all shards, and runs
// the script again. Shards are listed at different times, but all of them after the script was sent.

const (
	listedKeysMax = limits.RequestOpsMax / 2 // keys in a listing; a script that deletes them compares and changes each
	ListingsMax   = 16                       // listings of one program
	listedAtOnce  = 64                       // shards
)

// Send has the node's client carry out a request, on whatever node.
type Send = func(*flotillav1.Request, func(*flotillav1.Response, error))

// listing collects the names of all keys with a prefix.
type listing struct {
	send   Send
	shards int
	prefix []byte
	asked  atomic.Int64 // how many shards have not answered
	done   func(names [][]byte, why *flotillav1.Response)

	mu     sync.Mutex // guards what follows
	next   int        // the first shard that was not asked
	names  [][]byte
	failed *flotillav1.Response
}

// List asks all shards for their keys with a prefix. It calls done once, with the reason if that fails.
func List(send Send, shards int, prefix []byte, done func(names [][]byte, why *flotillav1.Response)) {
	first := min(shards, listedAtOnce)
	l := &listing{send: send, shards: shards, prefix: prefix, next: first, done: done}
	l.asked.Store(int64(first))
	for shard := range first {
		l.ask(shard, nil)
	}
}

// ask asks a shard for a page, and then goes on with the next page or shard.
func (l *listing) ask(shard int, start []byte) {
	scan := &flotillav1.Scan{Start: start, Prefix: l.prefix, KeysOnly: true}
	q := &flotillav1.Request{Shard: uint64(shard), TimeoutMs: AcrossTimeoutMs, Ops: []*flotillav1.Op{{Op: &flotillav1.Op_Scan{Scan: scan}}}}
	l.send(q, func(a *flotillav1.Response, err error) {
		next, start, more := l.addPage(shard, a, err)
		switch {
		case more:
			l.ask(next, start)
		case l.asked.Add(-1) == 0:
			l.done(l.names, l.failed)
		}
	})
}

// addPage adds the names of a page, and returns what to ask for next.
func (l *listing) addPage(shard int, a *flotillav1.Response, err error) (next int, start []byte, more bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err == nil && len(a.GetResults()) != 1 {
		err = errors.New("the answer does not fit the request")
	}
	if err != nil {
		l.failed = &flotillav1.Response{Code: flotillav1.Code_BUSY, Message: fmt.Sprintf("listing the keys: %v", err)}
	}
	if l.failed != nil {
		return 0, nil, false
	}
	for _, pair := range a.Results[0].GetPairs() {
		l.names = append(l.names, pair.GetKey())
	}
	if len(l.names) > listedKeysMax {
		l.failed = &flotillav1.Response{Code: flotillav1.Code_INVALID, Message: fmt.Sprintf("a script cannot list more than %d keys", listedKeysMax)}
		return 0, nil, false
	}
	start = a.Results[0].GetNext()
	if len(start) > 0 {
		return shard, start, true
	}
	if l.next == l.shards {
		return 0, nil, false
	}
	l.next++
	return l.next - 1, nil, true
}
