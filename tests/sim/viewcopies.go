package sim

import (
	"bytes"
	"math/rand/v2"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// viewCopies compares views of all shards with what a restore to the same cut would have. It copies the groups as a backup
// does, but marks no cut.
type viewCopies struct {
	backup
	// The other fields describe the view that waits for the logs to pass backup.cut.
	gets    []*op
	results []*flotillav1.Result
	shards  int
	readAt  time.Duration
}

// viewLogWait is how long the copies follow the logs after a view was read.
const viewLogWait = 10 * backupEvery

func beginViewCopies(w *world) *viewCopies {
	c := &viewCopies{backup: backup{w: w, rng: rand.New(rand.NewPCG(w.options.Seed, 0x76696577))}}
	c.reset()
	w.every(func() time.Duration { return backupEvery }, c.turn)
	return c
}

// offer takes a view, unless another one waits, or the copies may be newer than its cut.
func (c *viewCopies) offer(v *viewer, results []*flotillav1.Result) {
	if c.cut == 0 && c.beganAt != 0 && c.beganAt < v.beganAt && len(v.options.Scope.Shards) == 0 {
		c.cut, c.gets, c.results, c.shards, c.readAt = v.cut, v.read.then, results, len(v.options.Map.Shards), c.w.now
	}
}

func (c *viewCopies) turn() {
	switch {
	case c.w.done || !c.copyAll():
	case c.beganAt == 0:
		c.beganAt = c.w.now
	case c.cut != 0 && c.w.now > c.readAt+viewLogWait:
		c.compare()
		c.reset()
	}
}

func (c *viewCopies) compare() {
	keys, err := c.rebuild(c.shards)
	if err != nil {
		return // The copy of a group has not reached the cut.
	}
	for i, get := range c.gets {
		record, isStored := keys[get.key]
		result := c.results[i]
		isSame := isStored && bytes.Equal(record.Value, result.Value) && (record.Version == 0 || record.Version == result.Version)
		if result.Status == flotillav1.Result_ABSENT {
			isSame = !isStored || record.Expires != 0
		}
		if !isSame {
			c.w.fail("Views", "key %s is %v in the view with the cut %d, and %+v in a restore to that cut", get.key, result, c.cut, record)
		}
	}
	c.w.counts.RebuiltViews++
}
