package resp

import (
	"bytes"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A wake-up is a command that notifies other clients, as PUBLISH does, or can wake a client that waits for a key, as
// LPUSH and XADD do. Such a client may read at once what earlier commands have written. So a wake-up is held until all
// earlier writes of the connection have taken effect, in whatever shards. PUBLISH waits in the reader; see pubsub.go.
//
// Wake-ups of the same kind do not wait for each other, so of several LPUSH in a row only the first one waits. A write
// on the key of the latest wake-up, for example EXPIRE or LTRIM, counts as a part of it. Later commands do not wait for
// those that are held, unless their keys have a tag in common.

const (
	// A connection with bulkWakeupOps operations in progress is loading data in bulk. Then wake-ups of different kinds
	// do not wait for each other either. Otherwise, if lists and sorted sets alternate, each command would take as long
	// as a commit.
	bulkWakeupOps = 64
	bulkWakeup    = "bulk"
)

// wakeups holds commands back. As long as none is held, it costs a comparison for each command.
type wakeups struct {
	writes     uint64       // requests that write and are no wake-ups, since the beginning
	open       []*openWrite // those that are not answered, and some that are; the first one is not
	spare      []*openWrite // for reuse
	unanswered int          // wake-ups that are not answered
	kind       string       // their kind; that of the latest, if they differ
	latest     latestWakeup

	held []held
	tags map[shardmap.ShardID]int // how many held commands use keys with a tag
	past uint64                   // held commands also wait for all writes up to this one, because one of them was held
}

// latestWakeup is the latest wake-up. It is empty if the command has not exactly one key, or if all
// wake-ups are answered.
type latestWakeup struct {
	key    []byte
	wakeup string
}

// openWrite is a place in the order of writes. If a request is refused and replaced by several, they share it.
type openWrite struct {
	number   uint64
	requests int // that are not answered
}

// held is a command that waits for earlier writes, or for another one that does.
type held struct {
	part    part
	bytes   int
	request *request // set instead of part if the command is a request of its own
	at      arrival
	wakeup  string
	write   bool
	behind  uint64 // the last write before it
	tags    []shardmap.ShardID
}

// tagsN is the number of different tags. Keys with the same text between braces have the same tag. If other keys have
// it too, commands only wait longer.
const (
	tagsN     = 1 << 24
	tagOfNone = shardmap.ShardID(tagsN) // of commands without keys, which stay in order
)

func tagsOf(req *flotillav1.Request) (tags []shardmap.ShardID) {
	add := func(key []byte) { tags = append(tags, shardmap.Shard(key, tagsN)) }
	for _, op := range req.Ops {
		for _, key := range opKeys(op) {
			add(key)
		}
	}
	for _, c := range req.Compares {
		add(c.Key)
	}
	if len(tags) == 0 {
		tags = append(tags, tagOfNone)
	}
	slices.Sort(tags)
	return slices.Compact(tags)
}

// of returns the kind of wake-up that a part is: its own, or that of the command to which it belongs.
func (w *wakeups) of(p *part) string {
	if !p.write || p.wakeup == "" && w.latest.key == nil {
		return p.wakeup
	}
	var key []byte
	if len(p.more) == 0 {
		key = onlyKey(p.op)
	}
	if p.wakeup != "" {
		w.latest = latestWakeup{key, p.wakeup}
	} else if bytes.Equal(key, w.latest.key) {
		return w.latest.wakeup
	}
	return p.wakeup
}

// hold returns false if a command need not wait. Otherwise it keeps the command until release. bulk says that it does
// not wait for other kinds of wake-ups. A command that is no wake-up need not ask as long as none is held.
func (w *wakeups) hold(c held, bulk bool) bool {
	c.behind = w.writes
	if len(w.held) == 0 && w.mayGo(&c, bulk) {
		return false
	}
	if c.request != nil {
		c.tags = tagsOf(&c.request.req)
	} else {
		c.tags = tagsOf(&flotillav1.Request{Ops: append([]*flotillav1.Op{c.part.op}, c.part.more...),
			Compares: c.part.compares})
	}
	waits := c.wakeup != ""
	for _, tag := range c.tags {
		waits = waits || w.tags[tag] > 0
	}
	if !waits {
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

// mayGo reports whether the first held command need not wait any longer.
func (w *wakeups) mayGo(c *held, bulk bool) bool {
	switch {
	case c.wakeup == "":
		return true
	case len(w.open) > 0 && w.open[0].number <= max(c.behind, w.past):
		return false
	}
	return w.unanswered == 0 || w.kind == c.wakeup || bulk
}

// release returns the first held command if it need not wait any longer.
func (w *wakeups) release(bulk bool) (c held, ok bool) {
	if len(w.held) == 0 || !w.mayGo(&w.held[0], bulk) {
		return held{}, false
	}
	c, w.held[0] = w.held[0], held{}
	w.held = w.held[1:]
	for _, tag := range c.tags {
		w.tags[tag]--
		if w.tags[tag] == 0 {
			delete(w.tags, tag)
		}
	}
	if c.wakeup == "" && c.write {
		w.past = w.writes + 1 // the number that it gets, if it makes a new request
	}
	return c, true
}

// now is what a command tells, as far as others have to wait for it. In a bulk load it does not wait for other kinds of
// wake-ups, and shares their requests.
func (w *wakeups) now(what string, bulk bool) string {
	if what != "" && bulk && w.unanswered > 0 && w.kind != what {
		return bulkWakeup
	}
	return what
}

// made notes a new request.
func (w *wakeups) made(r *request) {
	switch {
	case r.wakeup != "":
		w.unanswered++
		w.kind = r.wakeup
	case r.write:
		w.writes++
		if last := len(w.spare) - 1; last >= 0 {
			r.place, w.spare = w.spare[last], w.spare[:last]
		} else {
			r.place = new(openWrite)
		}
		*r.place = openWrite{number: w.writes, requests: 1}
		w.open = append(w.open, r.place)
	}
}

// replaced notes a request that replaces a part of another one.
func (w *wakeups) replaced(r, one *request) {
	one.wakeup, one.place = r.wakeup, r.place
	if r.wakeup != "" {
		w.unanswered++
	} else if r.place != nil {
		r.place.requests++
	}
}

// answered notes the answer to a request.
func (w *wakeups) answered(r *request) {
	if r.wakeup != "" {
		w.unanswered--
	} else if r.place != nil {
		r.place.requests--
	}
	if w.unanswered == 0 && len(w.held) == 0 {
		w.latest = latestWakeup{}
	}
	for len(w.open) > 0 && w.open[0].requests == 0 {
		if len(w.spare) < requestsKept {
			w.spare = append(w.spare, w.open[0])
		}
		if w.open[0] = nil; len(w.open) > requestsKept {
			w.open = w.open[1:]
		} else {
			w.open = slices.Delete(w.open, 0, 1) // which keeps its memory
		}
	}
}
