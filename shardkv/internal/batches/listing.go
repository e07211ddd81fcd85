package batches

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// If a script calls KEYS or SCAN, the leader lists the keys of all shards, and runs the script again. Shards are listed
// at different times, but all of them after the script was sent. If the keys are too many, SCAN takes steps; see scans.go.

const (
	// listedKeysMax limits the keys in a listing. A script that deletes them needs a compare and an operation for each.
	listedKeysMax = limits.RequestOpsMax / 2
	// ListingsMax limits the listings of one program.
	ListingsMax = 16
	// concurrentScansMax is the number of shards that are scanned concurrently.
	concurrentScansMax = 64
)

// SendFunc is a function that sends a request through the node's client, which routes it to the right node.
type SendFunc = func(*flotillav1.Request, func(*flotillav1.Response, error))

// listing collects the names of all keys with a prefix.
type listing struct {
	send       SendFunc
	shardCount int
	prefix     []byte
	// inFlight counts the scans that have not finished.
	inFlight atomic.Int64
	done     func(names [][]byte, failure *flotillav1.Response)

	// mu guards the fields below.
	mu sync.Mutex
	// nextShard is the next shard to scan.
	nextShard int
	names     [][]byte
	failure   *flotillav1.Response
}

// ListKeys scans all shards for the keys with a prefix. It calls the function done exactly once; failure is nil on success.
func ListKeys(send SendFunc, shardCount int, prefix []byte, done func(names [][]byte, failure *flotillav1.Response)) {
	initialScans := min(shardCount, concurrentScansMax)
	l := &listing{send: send, shardCount: shardCount, prefix: prefix, nextShard: initialScans, done: done}
	l.inFlight.Store(int64(initialScans))
	for shard := range initialScans {
		l.scanPage(shard, nil)
	}
}

// scanPage scans one page of a shard, and then continues with the next page or shard.
func (l *listing) scanPage(shard int, start []byte) {
	scan := &flotillav1.Scan{Start: start, Prefix: l.prefix, KeysOnly: true}
	q := &flotillav1.Request{Shard: uint64(shard), TimeoutMs: CrossGroupTimeoutMs, Ops: []*flotillav1.Op{{Op: &flotillav1.Op_Scan{Scan: scan}}}}
	l.send(q, func(a *flotillav1.Response, err error) {
		nextShard, start, hasMore := l.addPage(shard, a, err)
		switch {
		case hasMore:
			l.scanPage(nextShard, start)
		case l.inFlight.Add(-1) == 0:
			l.done(l.names, l.failure)
		}
	})
}

// addPage adds the names of a page, and returns what to ask for next.
func (l *listing) addPage(shard int, a *flotillav1.Response, err error) (nextShard int, start []byte, hasMore bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err == nil && len(a.GetResults()) != 1 {
		err = errors.New("the answer does not fit the request")
	}
	if err != nil {
		l.failure = listingFailed(err)
	}
	if l.failure != nil {
		return 0, nil, false
	}
	for _, pair := range a.Results[0].GetPairs() {
		l.names = append(l.names, pair.GetKey())
	}
	if len(l.names) > listedKeysMax {
		l.failure = &flotillav1.Response{Code: flotillav1.Code_INVALID, Message: fmt.Sprintf("a script cannot list more than %d keys", listedKeysMax)}
		return 0, nil, false
	}
	start = a.Results[0].GetNext()
	if len(start) > 0 {
		return shard, start, true
	}
	if l.nextShard == l.shardCount {
		return 0, nil, false
	}
	l.nextShard++
	return l.nextShard - 1, nil, true
}

func listingFailed(err error) *flotillav1.Response {
	return &flotillav1.Response{Code: flotillav1.Code_BUSY, Message: fmt.Sprintf("listing the keys: %v", err)}
}
