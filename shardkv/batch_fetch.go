package shardkv

import (
	"cmp"
	"errors"
	"slices"
	"sync"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/shardkv/internal/batches"
)

// fetch starts to read the keys of other groups that a batch of Redis commands (programs) names and does not have yet. The
// batch runs when they have arrived. fetch returns false if there is nothing to read, so that the caller can run it at
// once.
//
// If other clients compete for the keys, the read also leaves fences on them, which make other writers wait until the batch
// ends. A nonzero ticket, the ID of those fences, marks such a read.
func (b *batchRun) fetch() (isPending bool) {
	s := b.group.server
	if s.options.Send == nil {
		b.fail(cannotSend())
		return true
	}
	b.PrepareFetch()
	missing := b.missingKeys()
	if len(missing) == 0 {
		return false
	}
	b.FetchCount++
	if b.fences.ticket != 0 || (!b.fences.isGivenUp && b.NeedsFences()) {
		b.fences.cover(s, missing)
	}
	b.fetchKeys(missing)
	return true
}

// fetchKeys starts to read one or more keys.
func (b *batchRun) fetchKeys(missing [][]byte) {
	s := b.group.server
	keysPerRequest, requestsAtOnce := fetchKeysExactMax, fetchesAtOnce
	switch {
	case b.fences.ticket != 0: // Take the fences in the order of their groups, even with several requests.
		slices.SortStableFunc(missing, func(a, b []byte) int { return cmp.Compare(s.owner(s.shardOf(a)), s.owner(s.shardOf(b))) })
		requestsAtOnce = 1
	case !b.NeedsSnapshot: // With small requests sorted by shard, a moving shard delays only a few keys.
		slices.SortFunc(missing, func(a, b []byte) int { return cmp.Compare(s.shardOf(a), s.shardOf(b)) })
		keysPerRequest = fetchKeysMax
	}
	f := &fetch{batch: b, send: s.options.Send, ticket: b.fences.ticket, keys: missing, unsent: slices.Collect(slices.Chunk(missing, keysPerRequest))}
	b.MixesSnapshots = b.MixesSnapshots || len(f.unsent) > 1
	f.start(requestsAtOnce)
}

func (f *fetch) start(requestsAtOnce int) {
	f.unanswered = len(f.unsent)
	for range min(f.unanswered, requestsAtOnce) {
		f.sendNext()
	}
}

// missingKeys returns the keys that the batch has to fetch, and enters them into b.Fetched as absent until their values
// arrive. It leaves out those in the node's cache.
func (b *batchRun) missingKeys() (missing [][]byte) {
	keys := &batchKeys{server: b.group.server, batch: b, now: b.group.programTime()}
	for _, p := range b.Programs {
		for _, key := range p.Keys {
			if !b.NeedsFetch(key, keys) {
				continue
			}
			if _, known := keys.cached(key); !known {
				b.Fetched[string(key)] = keyspace.Stored{}
				missing = append(missing, key)
			}
		}
	}
	return missing
}

// These constants limit the keys that a batch reads with one request.
const (
	// fetchKeysExactMax applies if the keys must be read as of one time.
	fetchKeysExactMax = 16_384
	// fetchKeysMax applies otherwise.
	fetchKeysMax = 1_024
)

// fetchesAtOnce limits the concurrent read requests of a batch, because each response may have 64 MiB of values.
const fetchesAtOnce = 4

// fetch is a read, in progress, of the keys that a batch needs from other groups.
type fetch struct {
	batch  *batchRun
	send   batches.SendFunc
	ticket uint64
	keys   [][]byte
	// ended is set for a fetch from a snapshot. Such a fetch closes it instead of calling end.
	ended chan struct{}

	mu sync.Mutex // mu guards the fields below and batch.Fetched.
	// unsent holds the keys of the requests that were not sent yet.
	unsent [][][]byte
	// unanswered is the number of requests without a response, including the unsent ones.
	unanswered int
	valueBytes int
	// lacksMemory is true if there is no memory for the fetched values.
	lacksMemory bool
	failure     *flotillav1.Response
	// err is the client's error that has caused failure.
	err error
}

// sendNext sends the next request, if there is one.
func (f *fetch) sendNext() {
	f.mu.Lock()
	if len(f.unsent) == 0 {
		f.mu.Unlock()
		return
	}
	keys := f.unsent[0]
	f.unsent = f.unsent[1:]
	f.mu.Unlock()
	q := &flotillav1.Request{TimeoutMs: batches.CrossGroupTimeoutMs, Ticket: f.ticket, Spread: f.ended != nil}
	q.SkipSnapshot = !f.batch.NeedsSnapshot // The commit compares the keys.
	if q.Ticket != 0 {
		q.ReplyBytes = batches.FencedBytesMax
	}
	for _, key := range keys {
		q.Ops = append(q.Ops, &flotillav1.Op{Op: &flotillav1.Op_Get{Get: &flotillav1.Get{Key: key, AnyType: true}}})
	}
	f.send(q, func(a *flotillav1.Response, err error) { f.onResponse(keys, a, err) })
}

// onResponse handles a response and sends the next request.
func (f *fetch) onResponse(keys [][]byte, response *flotillav1.Response, err error) {
	if f.ticket != 0 && (isPermanent(err) || response.GetNeedBytes() > 0) {
		f.repeatWithoutFences()
		return
	}
	f.mu.Lock()
	f.unanswered--
	f.storeResults(keys, response, err)
	if f.failure != nil || f.lacksMemory {
		f.unanswered -= len(f.unsent)
		f.unsent = nil
	}
	unanswered := f.unanswered
	f.mu.Unlock()
	switch {
	case unanswered > 0:
		f.sendNext()
	case f.ended != nil:
		close(f.ended)
	default:
		f.end()
	}
}

// end runs the batch, or ends it if a read has failed or memory is lacking.
func (f *fetch) end() {
	switch {
	case f.failure != nil:
		f.batch.fail(f.failure)
	case f.lacksMemory:
		f.batch.waitForMemory()
	default:
		f.batch.start()
	}
}

// repeatWithoutFences replaces a fetch with fences, which has the limits of a write, by a plain read. No other request
// of f is in flight.
func (f *fetch) repeatWithoutFences() {
	b := f.batch
	b.fences.giveUp(b.group.server)
	for _, key := range f.keys {
		b.Fetched[string(key)] = keyspace.Stored{}
	}
	b.fetchKeys(f.keys)
}

// storeResults stores the keys that were read. The caller holds f.mu.
func (f *fetch) storeResults(keys [][]byte, response *flotillav1.Response, err error) {
	if err == nil && len(response.GetResults()) != len(keys) {
		err = errors.New("the answer does not fit the request")
	}
	switch {
	case f.failure != nil || f.lacksMemory:
		return
	case err != nil && isPermanent(err) && len(keys) > 1:
		// The values are too large for one response, so split the request.
		f.unsent = append(f.unsent, keys[:len(keys)/2], keys[len(keys)/2:])
		f.unanswered += 2
		f.batch.MixesSnapshots = f.batch.MixesSnapshots || f.ended == nil
		return
	case err != nil:
		f.failure, f.err = clientErrorResponse(err), err
		if f.failure.Code == flotillav1.Code_UNKNOWN { // A read has no effect, so it is safe to retry.
			f.failure.Code = flotillav1.Code_BUSY
		}
		return
	}
	for i, result := range response.GetResults() {
		if result.GetStatus() != flotillav1.Result_ABSENT {
			f.batch.Fetched[string(keys[i])] = keyspace.Stored{
				Version: result.Version, Expires: result.ExpireAtMs, Kind: keyspace.Kind(result.Type),
				Body: result.Value,
			}
			f.valueBytes += len(result.Value)
		}
	}
	f.lacksMemory = f.batch.Memory.Grant(f.valueBytes) < f.valueBytes
	if f.valueBytes > limits.RequestWorkBytesMax {
		f.failure = invalid("the commands read more than %d MiB of values: ask for less at once",
			limits.RequestWorkBytesMax>>20)
	}
}
