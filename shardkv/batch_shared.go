package shardkv

import (
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/shardkv/internal/locks"
)

// Quick programs on different keys share a batch, because most of what a batch costs does not depend on its size. They
// join it while their message is read, and it starts at the end of the message. So no program waits for later ones.
//
// Sharing must not make one client fail because of another one's keys. If a shared batch is refused, each of its programs
// goes the ordinary way, with those on the same keys.

// sharePause is how long a group shares no batches after one was refused. Otherwise a key that others write all the time
// would make most programs run twice.
const sharePause = 100 * time.Millisecond

// sharing is a group's batch that programs can still join. The group's transactions.mu guards it.
type sharing struct {
	batch *batch    // nil if there is none
	bytes int       // of its programs
	after time.Time // no batch is shared before
}

// share adds a program to the shared batch of its group. It returns false if the program has to go the ordinary way.
func (s *Server) share(g *group, p *program) bool {
	if !p.IsQuick() {
		return false
	}
	var space [4]locks.Key
	keys := space[:0]
	for _, key := range p.Keys {
		keys = append(keys, locks.Key{Name: string(key)})
	}
	t := &g.txns
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed != nil || callOf(p).since.Before(t.sharing.after) {
		return false
	}
	b := t.sharing.batch
	if b == nil || len(b.Programs) == programsAtOnce || t.sharing.bytes+p.Bytes > programBytesAtOnce {
		b = &batch{group: g, shared: true}
		b.Owner = b
	}
	if !t.batches.Join(&b.Holder, keys) {
		return false
	}
	if b != t.sharing.batch {
		t.sharing.batch, t.sharing.bytes = b, 0
		s.shared.add(b)
	}
	b.Programs = append(b.Programs, p)
	t.sharing.bytes += p.Bytes
	return true
}

// seal keeps further programs out of a batch that is about to run.
func (b *batch) seal() {
	if !b.shared {
		return
	}
	t := &b.group.txns
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.sharing.batch == b {
		t.sharing.batch = nil
	}
}

// unshare ends a shared batch that has had no effect, and runs its programs again.
func (s *Server) unshare(b *batch, programs []*program) {
	t := &b.group.txns
	t.mu.Lock()
	t.sharing.after = s.now().Add(sharePause)
	t.mu.Unlock()
	s.endBatch(b, programs)
}

// sharedBatches are those that have not been started.
type sharedBatches struct {
	mu  sync.Mutex // guards all
	all []*batch
}

func (q *sharedBatches) add(b *batch) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.all = append(q.all, b)
}

// startShared starts the shared batches. It must follow each call of carryOut, at the latest at the end of the message.
func (s *Server) startShared() {
	q := &s.shared
	q.mu.Lock()
	all := q.all
	q.all = nil
	q.mu.Unlock()
	for _, b := range all {
		s.startBatch(b)
	}
}
