package shardkv

import (
	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/cursors"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/shardscan"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/batches"
)

// listKeys serves KEYS and SCAN inside a program (a Redis script or transaction). The program has been suspended, because
// the keys are in all shards. listKeys gets those with a prefix, stores them in the program, and lets it run again. step is
// one call of SCAN, or nil for KEYS. SCAN gets all keys at once if possible, and otherwise one page for each step.
func (c *call) listKeys(prefix []byte, step *keyspace.Step) {
	s, p := c.group.server, c.program
	takesStep := step != nil && p.TakesStep(*step)
	switch {
	case s.options.Send == nil:
		c.answer(cannotSend())
	case !takesStep && len(p.Listings) >= batches.ListingsMax:
		c.answer(invalid("a script can only list keys with %d prefixes", batches.ListingsMax))
	case !takesStep:
		c.listAll(prefix, step != nil)
	case !p.HasRoomForStep():
		c.answer(invalid("%s", batches.TooManyStepsText))
	case s.options.Manual:
		c.listStep(*step)
	case !s.runners.run(func() { c.listStep(*step) }):
		c.answer(stopping())
	}
}

// listAll lists all keys with a prefix. If they are too many and isForScan is true, the program takes steps instead.
func (c *call) listAll(prefix []byte, isForScan bool) {
	s, p := c.group.server, c.program
	batches.ListKeys(s.options.Send, s.options.Shards(), prefix, func(names [][]byte, refusal *flotillav1.Response) {
		switch {
		case refusal == nil:
			if p.Listings == nil {
				p.Listings = make(map[string][][]byte)
			}
			p.Listings[string(prefix)] = names
			c.resumeAfterListing()
		case refusal.Code == flotillav1.Code_INVALID && isForScan && p.TakeSteps():
			c.resume()
		default:
			c.answer(refusal)
		}
	})
}

// listStep lists one page of SCAN. It may wait for the node that has issued the cursor.
func (c *call) listStep(step keyspace.Step) {
	s, p := c.group.server, c.program
	table := s.options.Cursors
	m := &shardmap.Map{Level: c.group.machine.level.Load(), Shards: make([]shardmap.Assignment, s.options.Shards())}
	for shard := range m.Shards {
		m.Shards[shard].Group = s.owner(shardmap.ShardID(shard))
	}
	db, prefix := keyname.Split([]byte(step.Prefix))
	scan := cursors.Scan{Shards: len(m.Shards), Database: db, Prefix: prefix, IsInScript: true}
	from, isLost := table.Find(scan, step.Cursor)
	w := &shardscan.Walk{
		Place: from.Place, End: len(m.Shards), Database: db, Prefix: prefix,
		Count: min(step.Count, shardscan.CountMax), Filter: batches.FilterOf(step),
	}
	if isLost && p.MayFinishShards() {
		w.FirstShardKeys = shardscan.FinishKeysMin
	}
	batches.RunWalk(s.options.Send, m, w, func(refusal *flotillav1.Response) {
		if refusal != nil {
			c.answer(refusal)
			return
		}
		page := keyspace.NamePage{IsFirst: step.Cursor == 0}
		for _, name := range w.Names {
			page.Names = append(page.Names, keyname.InDatabase(db, name))
		}
		if !w.IsAtEnd() {
			page.Next = table.Issue(scan, step.Cursor, cursors.Position{Place: w.Place})
		}
		p.SetPage(step, page)
		c.resumeAfterListing()
	})
}

func (c *call) resumeAfterListing() {
	c.group.raiseMoment(c.group.server.latestMoment.Load())
	c.resume()
}
