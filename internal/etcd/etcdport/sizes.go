package etcdport

import (
	"context"
	"hash/maphash"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// Hundreds of clients often list the same range at once. If each of them read a page only to learn its size, the leader
// would be too busy to serve any. So one call learns the size, and the others get a reservation for that much memory
// before they read.

const (
	rangeSizesMax = 1024
	// sizeWaitMax is how long a call waits for another call to learn the size of the same range.
	sizeWaitMax = time.Second
)

// rangeSizes is a direct-mapped cache of the sizes of recently read ranges.
type rangeSizes struct {
	seed  maphash.Seed
	slots [rangeSizesMax]atomic.Pointer[rangeSize]
}

// rangeSize is the expected length of the reply for a range.
type rangeSize struct {
	hash  uint64
	bytes atomic.Int64
	// known is closed when bytes is first set.
	known     chan struct{}
	closeOnce sync.Once
}

// find returns the cache entry for a range, or nil if the request returns at most one key. If another call is just
// learning the size, find waits for it, for at most sizeWaitMax. The caller must set the entry's size after reading.
func (sizes *rangeSizes) find(ctx context.Context, etcd string, q *pb.RangeRequest) *rangeSize {
	if q.CountOnly || len(q.RangeEnd) == 0 || q.Limit == 1 {
		return nil
	}
	hash := maphash.Comparable(sizes.seed, struct {
		etcd                  string
		key, end              uint64
		limit, minModRevision int64
		keysOnly              bool
	}{etcd, maphash.Bytes(sizes.seed, q.Key), maphash.Bytes(sizes.seed, q.RangeEnd), q.Limit, q.MinModRevision, q.KeysOnly})
	slot := &sizes.slots[hash%rangeSizesMax]
	size := slot.Load()
	if size == nil || size.hash != hash {
		size = &rangeSize{hash: hash, known: make(chan struct{})}
		slot.Store(size)
	} else if size.get() == 0 {
		select {
		case <-size.known:
		case <-time.After(sizeWaitMax):
		case <-ctx.Done():
		}
	}
	return size
}

func (s *rangeSize) get() int {
	if s == nil {
		return 0
	}
	return int(s.bytes.Load())
}

// suggest sets the size unless it is known.
func (s *rangeSize) suggest(bytes int) {
	if s.get() == 0 {
		s.set(bytes)
	}
}

func (s *rangeSize) set(bytes int) {
	if s != nil {
		s.bytes.Store(int64(bytes))
		s.closeOnce.Do(func() { close(s.known) })
	}
}
