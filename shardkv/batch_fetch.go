package shardkv

import (
	"cmp"
	"errors"
	"slices"
	"sync"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/shardkv/internal/batches"
)

// fetch reads the keys that the programs of a batch name and that it does not have yet, and then runs the batch. It
// returns false if there is nothing to read, so that the batch can run at once.
func (b *batchRun) fetch() (later bool) {
	s := b.group.server
	if s.options.Send == nil {
		b.fail(cannotSend())
		return true
	}
	b.PrepareFetch()
	missing := b.missing()
	if len(missing) == 0 {
		return false
	}
	b.Fetches++
	most := fetchedTogether
	if !b.Exact { // then a shard that moves delays only the keys near it
		slices.SortFunc(missing, func(a, b []byte) int { return cmp.Compare(s.shardOf(a), s.shardOf(b)) })
		most = fetchedApart
	}
	f := &fetch{batch: b, later: slices.Collect(slices.Chunk(missing, most))}
	f.left = len(f.later)
	b.Mixed = b.Mixed || f.left > 1
	for range min(f.left, fetchesAtOnce) {
		f.ask()
	}
	return true
}

// missing are the keys that a batch lacks, except those that the node remembers.
func (b *batchRun) missing() (missing [][]byte) {
	keys := &batchKeys{server: b.group.server, batch: b, time: b.group.programTime()}
	for _, p := range b.Programs {
		for _, key := range p.Keys {
			if !b.Lacks(key, keys) {
				continue
			}
			if _, known := keys.remembered(key); !known {
				b.Fetched[string(key)] = keyspace.Stored{}
				missing = append(missing, key)
			}
		}
	}
	return missing
}

// How many keys a batch reads with one request.
const (
	fetchedTogether = 16_384 // as of one time, if that matters
	fetchedApart    = 1_024  // otherwise
)

// fetchesAtOnce is how many such requests a batch has at a time. Each answer may have 64 MiB of values.
const fetchesAtOnce = 4

// fetch is a read of the keys that a batch lacks.
type fetch struct {
	batch *batchRun

	mu     sync.Mutex // guards what follows, and what the batch has fetched
	later  [][][]byte // the keys of requests that were not sent yet
	left   int        // requests without an answer, including those
	bytes  int
	short  bool // of memory
	failed *flotillav1.Response
}

// ask sends the next request, if there is one.
func (f *fetch) ask() {
	f.mu.Lock()
	if len(f.later) == 0 {
		f.mu.Unlock()
		return
	}
	keys := f.later[0]
	f.later = f.later[1:]
	f.mu.Unlock()
	q := &flotillav1.Request{TimeoutMs: batches.AcrossTimeoutMs}
	for _, key := range keys {
		q.Ops = append(q.Ops, &flotillav1.Op{Op: &flotillav1.Op_Get{Get: &flotillav1.Get{Key: key, AnyType: true}}})
	}
	f.batch.group.server.options.Send(q, func(a *flotillav1.Response, err error) { f.answered(keys, a, err) })
}

// answered takes the answer to a request, and sends the next one. After the last one, the batch runs.
func (f *fetch) answered(keys [][]byte, a *flotillav1.Response, err error) {
	f.mu.Lock()
	f.left--
	f.take(keys, a, err)
	if f.failed != nil || f.short {
		f.left -= len(f.later)
		f.later = nil
	}
	left, why := f.left, f.failed
	f.mu.Unlock()
	switch {
	case left > 0:
		f.ask()
	case why == nil && f.short:
		f.batch.waitForMemory()
	case why == nil:
		f.batch.start()
	default:
		f.batch.fail(why)
	}
}

// take keeps the keys that were read. f.mu is held.
func (f *fetch) take(keys [][]byte, a *flotillav1.Response, err error) {
	if err == nil && len(a.GetResults()) != len(keys) {
		err = errors.New("the answer does not fit the request")
	}
	switch {
	case f.failed != nil || f.short:
		return
	case err != nil && isPermanent(err) && len(keys) > 1: // together their values are too large for an answer
		f.later = append(f.later, keys[:len(keys)/2], keys[len(keys)/2:])
		f.left += 2
		f.batch.Mixed = true
		return
	case err != nil:
		f.failed = failed(err)
		if f.failed.Code == flotillav1.Code_UNKNOWN { // a read has no effect
			f.failed.Code = flotillav1.Code_BUSY
		}
		return
	}
	for i, result := range a.GetResults() {
		if result.GetStatus() != flotillav1.Result_ABSENT {
			f.batch.Fetched[string(keys[i])] = keyspace.Stored{
				Version: result.Version, Expires: result.ExpireAtMs, Kind: keyspace.Kind(result.Type),
				Body: result.Value,
			}
			f.bytes += len(result.Value)
		}
	}
	f.short = f.batch.Memory.Grant(f.bytes) < f.bytes
	if f.bytes > limits.RequestWorkBytesMax {
		f.failed = invalid("the commands read more than %d MiB of values: ask for less at once",
			limits.RequestWorkBytesMax>>20)
	}
}
