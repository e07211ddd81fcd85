package pipeline

import (
	"bytes"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A wake-up is a command that notifies other clients, as PUBLISH does, or can wake a client that waits for a key, as
// LPUSH and XADD do. Such a client may read at once what earlier commands have written. So a wake-up is held until all
// earlier writes of the connection have taken effect, in whatever shards. PUBLISH outside a transaction
// never enters a pipeline: package resp makes it wait.
//
// Wake-ups of the same kind do not wait for each other, so of several LPUSH in a row only the first one waits. A
// write on the key of the latest wake-up, for example EXPIRE or LTRIM, counts as a part of it. Other commands do not
// wait for earlier held commands, unless their keys have a {tag} in common.

const (
	// A connection with bulkWakeupOps operations in progress is loading data in bulk. Then wake-ups of different kinds
	// do not wait for each other either. Otherwise, if lists and sorted sets alternate, each command would take as long
	// as a commit.
	bulkWakeupOps = 64
	bulkWakeup    = "bulk"
)

// wakeups delays commands until earlier writes have completed. While no command is held, it costs one comparison per
// command.
type wakeups struct {
	// writes counts the write requests so far, excluding wake-ups.
	writes uint64
	// openWrites lists those writes in order, starting at the oldest one that has not completed.
	openWrites []*openWrite
	// spare holds completed entries for reuse.
	spare []*openWrite
	// unanswered is the number of wake-up requests that have not completed.
	unanswered int
	// kind is the kind of the latest wake-up request.
	kind   string
	latest latestWakeup

	held []heldCommand
	// tags counts the held commands for each key tag.
	tags map[shardmap.ShardID]int
	// lastReleased is the number of the last write that was held and then released. The commands that are still held
	// also wait for all writes up to it.
	lastReleased uint64
}

// latestWakeup describes the most recent wake-up. Its key is nil unless the command has exactly one key. It is cleared
// when all wake-ups have completed.
type latestWakeup struct {
	key    []byte
	wakeup string
}

// openWrite is a position in the order of writes. If a request is refused and replaced by several, they share it.
type openWrite struct {
	number uint64
	// requests is the number of requests that have not completed.
	requests int
}

// heldCommand is a command that waits for earlier writes, or for another held command.
type heldCommand struct {
	part Part
	// number is the sequence number of part.
	number uint32
	// transaction is set instead of part if the command is a transaction.
	transaction *Request
	arrival     Arrival
	wakeup      string
	write       bool
	// previousWrite is the number of the last write before the command.
	previousWrite uint64
	tags          []shardmap.ShardID
}

// tagBuckets is the number of hash buckets for key tags. Keys with the same {tag} share a bucket. A collision only
// makes commands wait longer.
const (
	tagBuckets = 1 << 24
	// keylessTag is the tag of commands without keys. It keeps them in order.
	keylessTag = shardmap.ShardID(tagBuckets)
)

func tagsOf(req *flotillav1.Request) (tags []shardmap.ShardID) {
	add := func(key []byte) { tags = append(tags, shardmap.Shard(key, tagBuckets)) }
	for _, op := range req.Ops {
		for _, key := range Keys(op) {
			add(key)
		}
	}
	for _, c := range req.Compares {
		add(c.Key)
	}
	if len(tags) == 0 {
		tags = append(tags, keylessTag)
	}
	slices.Sort(tags)
	return slices.Compact(tags)
}

// kindOf returns a part's kind of wake-up. A plain write to the key of the latest wake-up inherits that wake-up's kind.
func (w *wakeups) kindOf(p *Part) string {
	if !p.IsWrite {
		return p.Wakeup
	}
	if p.Wakeup == "" && w.latest.key == nil {
		return p.Wakeup
	}
	var key []byte
	if len(p.MoreOps) == 0 {
		key = OnlyKey(p.Op)
	}
	if p.Wakeup != "" {
		w.latest = latestWakeup{key, p.Wakeup}
	} else if bytes.Equal(key, w.latest.key) {
		return w.latest.wakeup
	}
	return p.Wakeup
}

// hold reports whether a command must wait, and if so keeps it until the method release returns it. If isBulk is true,
// the command does not wait for other kinds of wake-ups. While nothing is held, hold needs to be called only for
// wake-ups.
func (w *wakeups) hold(c heldCommand, isBulk bool) bool {
	c.previousWrite = w.writes
	if len(w.held) == 0 && w.mayRelease(&c, isBulk) {
		return false
	}
	if c.transaction != nil {
		c.tags = tagsOf(&c.transaction.Message)
	} else {
		c.tags = tagsOf(&flotillav1.Request{Ops: c.part.appendOps(nil), Compares: c.part.Compares})
	}
	mustWait := c.wakeup != ""
	for _, tag := range c.tags {
		mustWait = mustWait || w.tags[tag] > 0
	}
	if !mustWait {
		return false
	}
	if w.tags == nil {
		w.tags = make(map[shardmap.ShardID]int)
	}
	for _, tag := range c.tags {
		w.tags[tag]++
	}
	w.held = append(w.held, c)
	return true
}

// mayRelease reports whether the first held command need not wait any longer.
func (w *wakeups) mayRelease(c *heldCommand, bulk bool) bool {
	switch {
	case c.wakeup == "":
		return true
	case len(w.openWrites) > 0 && w.openWrites[0].number <= max(c.previousWrite, w.lastReleased):
		return false
	}
	return w.unanswered == 0 || w.kind == c.wakeup || bulk
}

// release returns the first held command if it need not wait any longer.
func (w *wakeups) release(bulk bool) (c heldCommand, ok bool) {
	if len(w.held) == 0 || !w.mayRelease(&w.held[0], bulk) {
		return heldCommand{}, false
	}
	c = w.held[0]
	w.held[0] = heldCommand{}
	w.held = w.held[1:]
	for _, tag := range c.tags {
		w.tags[tag]--
		if w.tags[tag] == 0 {
			delete(w.tags, tag)
		}
	}
	if c.wakeup == "" && c.write {
		// The write gets this number if it starts a new request.
		w.lastReleased = w.writes + 1
	}
	return c, true
}

// effectiveKind returns the effective kind of a wake-up. During a bulk load, different kinds become bulkWakeup, so that they
// share requests instead of waiting for each other.
func (w *wakeups) effectiveKind(kind string, bulk bool) string {
	if kind != "" && bulk && w.unanswered > 0 && w.kind != kind {
		return bulkWakeup
	}
	return kind
}

// created records a new request.
func (w *wakeups) created(r *Request) {
	switch {
	case r.wakeup != "":
		w.unanswered++
		w.kind = r.wakeup
	case r.IsWrite:
		w.writes++
		if last := len(w.spare) - 1; last >= 0 {
			r.writePosition = w.spare[last]
			w.spare = w.spare[:last]
		} else {
			r.writePosition = new(openWrite)
		}
		*r.writePosition = openWrite{number: w.writes, requests: 1}
		w.openWrites = append(w.openWrites, r.writePosition)
	}
}

// replaced records that piece carries some of the operations of r.
func (w *wakeups) replaced(r, piece *Request) {
	piece.wakeup = r.wakeup
	piece.writePosition = r.writePosition
	if r.wakeup != "" {
		w.unanswered++
	} else if r.writePosition != nil {
		r.writePosition.requests++
	}
}

// ended records that a request has completed.
func (w *wakeups) ended(r *Request) {
	if r.wakeup != "" {
		w.unanswered--
	} else if r.writePosition != nil {
		r.writePosition.requests--
	}
	if w.unanswered == 0 && len(w.held) == 0 {
		w.latest = latestWakeup{}
	}
	for len(w.openWrites) > 0 && w.openWrites[0].requests == 0 {
		if len(w.spare) < requestsKept {
			w.spare = append(w.spare, w.openWrites[0])
		}
		w.openWrites[0] = nil
		if len(w.openWrites) > requestsKept {
			w.openWrites = w.openWrites[1:]
		} else {
			// Shift the elements to keep the slice's capacity.
			w.openWrites = slices.Delete(w.openWrites, 0, 1)
		}
	}
}
