package pipeline

import (
	"bytes"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A wake-up is a command that notifies other clients, as PUBLISH does, or can wake a client that waits for a key, as
// LPUSH and XADD do. Such a client may read at once what earlier commands have written. So a wake-up is held until all
// earlier writes of the connection have taken effect, in whatever shards. It is not held for the writes just before it
// on its own shards, because their queues keep that order.
//
// Wake-ups of the same kind do not wait for each other, so of several LPUSH in a row only the first one waits. A
// write on the key of the latest wake-up, for example EXPIRE or LTRIM, counts as a part of it. Other commands do not
// wait for earlier held commands, unless their keys have a {tag} in common.

// A connection with bulkWakeupOps operations in progress is loading data in bulk. Among those commands, wake-ups of
// different kinds do not wait for each other either. Otherwise, if lists and sorted sets alternate, each command would
// take as long as a commit.
const bulkWakeupOps = 64

// wakeups delays commands until earlier writes have ended. It refers to commands by their sequence numbers.
type wakeups struct {
	// shard and otherShards are the shards of the latest write. All writes after the command lastElsewhere have the same.
	shard         shardmap.ShardID
	otherShards   []shardmap.ShardID
	lastElsewhere uint64
	// kind is the kind of the latest wake-up. All wake-ups after the command lastOtherKind have the same.
	kind          string
	lastOtherKind uint64
	// key is the key of the latest wake-up, if it has exactly one. It is cleared when all wake-ups have ended.
	key []byte
	// lastInBulk is the latest command that arrived during a bulk load.
	lastInBulk uint64
	// lastGathered is the latest wake-up that gather has seen.
	lastGathered uint64

	// held lists the held wake-ups in order.
	held []*heldWakeup
	// tags maps a key tag to the last wake-up with which a command on that tag is held.
	tags map[shardmap.ShardID]*heldWakeup
}

// condition says what a wake-up waits for.
type condition struct {
	// number is the wake-up's own number.
	number uint64
	// lastWrite and lastWakeup are the numbers up to which the commands of these classes must have ended.
	lastWrite, lastWakeup uint64
	// mayPublish is true if the wake-up waits for earlier messages even during a bulk load.
	mayPublish bool
	receivedAt time.Time
}

// heldWakeup is a wake-up that waits.
type heldWakeup struct {
	condition
	// commands holds the wake-up, and then the commands that wait for it because of their tags.
	commands []heldCommand
}

// heldCommand is a part or a transaction that is not queued yet.
type heldCommand struct {
	part Part
	// transaction is set if part only describes a transaction.
	transaction *Request
	number      uint64
	arrival     Arrival
	tags        []shardmap.ShardID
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
	if !p.IsWrite || (p.Wakeup == "" && w.key == nil) {
		return p.Wakeup
	}
	var key []byte
	if len(p.MoreOps) == 0 {
		key = OnlyKey(p.Op)
	}
	if p.Wakeup != "" {
		w.key = key
	} else if bytes.Equal(key, w.key) {
		return w.kind
	}
	return p.Wakeup
}

// recordWrite records a write or a wake-up that has the given number.
func (w *wakeups) recordWrite(p *Part, number uint64) {
	if p.Shard != w.shard || !slices.Equal(p.OtherShards, w.otherShards) {
		w.shard = p.Shard
		w.otherShards = p.OtherShards
		w.lastElsewhere = number - 1
	}
	if p.Wakeup != "" && p.Wakeup != w.kind {
		w.kind = p.Wakeup
		w.lastOtherKind = number - 1
	}
}

// hold reports whether the latest command must wait, and if so keeps it for releaseHeld. transaction may be nil.
func (p *Pipeline) hold(part *Part, transaction *Request, arrival Arrival) bool {
	w := &p.wakeups
	number := p.progress.last()
	var holder *heldWakeup
	if part.Wakeup != "" {
		c := condition{
			number: number, lastWrite: w.lastElsewhere, lastWakeup: min(w.lastElsewhere, w.lastOtherKind),
			mayPublish: part.MayPublish, receivedAt: arrival.ReceivedAt,
		}
		if len(w.held) > 0 || !p.isMet(&c) {
			holder = &heldWakeup{condition: c}
			w.held = append(w.held, holder)
		}
	}
	if len(w.held) == 0 {
		return false
	}
	var tags []shardmap.ShardID
	if transaction != nil {
		tags = tagsOf(&transaction.Message)
	} else {
		tags = tagsOf(&flotillav1.Request{Ops: part.appendOps(nil), Compares: part.Compares})
	}
	for _, tag := range tags {
		if other := w.tags[tag]; other != nil && (holder == nil || other.number > holder.number) {
			holder = other
		}
	}
	if holder == nil {
		return false
	}
	if w.tags == nil {
		w.tags = make(map[shardmap.ShardID]*heldWakeup)
	}
	for _, tag := range tags {
		w.tags[tag] = holder
	}
	holder.commands = append(holder.commands, heldCommand{*part, transaction, number, arrival, tags})
	return true
}

// isMet reports whether a wake-up may be queued, provided that all earlier ones are. It does not wait for other kinds of
// wake-ups during a bulk load, or if a shard is down and each wait could be long.
func (p *Pipeline) isMet(c *condition) bool {
	if !p.progress.hasEnded(classWrite, c.lastWrite) {
		return false
	}
	areMessagesSent := p.progress.hasEnded(classMessage, c.number)
	if c.number <= p.wakeups.lastInBulk || p.timeouts.waitedForAny(c.receivedAt) > 0 {
		return areMessagesSent || !c.mayPublish
	}
	return areMessagesSent && p.progress.hasEnded(classWakeup, c.lastWakeup)
}

// gather makes the wake-ups that a bulk load has added since the last call wait for the same writes as the last of them.
// Otherwise they would leave in many portions, which would wait for each other in the queues of their shards.
func (w *wakeups) gather() {
	if len(w.held) == 0 {
		return
	}
	last := w.held[len(w.held)-1]
	lastWrite := last.lastWrite
	for _, h := range slices.Backward(w.held) {
		if h.number <= w.lastGathered || h.number > w.lastInBulk {
			break
		}
		if len(h.commands) > 1 {
			// A wake-up must not wait for a command that is held behind it.
			lastWrite = min(lastWrite, h.commands[1].number-1)
		}
		h.lastWrite = max(h.lastWrite, lastWrite)
	}
	w.lastGathered = last.number
}

// releaseHeld queues the held commands that need not wait any longer.
func (p *Pipeline) releaseHeld() {
	w := &p.wakeups
	for len(w.held) > 0 && p.isMet(&w.held[0].condition) {
		holder := w.held[0]
		w.held[0] = nil
		w.held = w.held[1:]
		for i := range holder.commands {
			c := &holder.commands[i]
			for _, tag := range c.tags {
				if w.tags[tag] == holder {
					delete(w.tags, tag)
				}
			}
			if c.transaction != nil {
				p.enqueue(c.transaction, c.arrival)
			} else {
				p.merge(&c.part, c.number, c.arrival)
			}
		}
	}
	if w.key != nil && p.progress.hasEnded(classWakeup, p.progress.last()) {
		w.key = nil
	}
}
