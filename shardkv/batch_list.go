package shardkv

import (
	"errors"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/cursors"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/shardscan"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/batches"
)

// listKeys serves KEYS and SCAN inside a program (a Redis script or transaction). The program has been suspended, because
// the keys are in all shards. listKeys gets those with a prefix, stores them in the program, and lets it run again. From
// feature level 9 on, it leaves that to runOnSnapshot. step is one call of SCAN, or nil for KEYS. SCAN gets all keys at once
// if possible, and otherwise one page for each step.
func (c *call) listKeys(prefix []byte, step *keyspace.Step) {
	s, p := c.group.server, c.program
	takesStep := step != nil && p.TakesStep(*step)
	switch {
	case s.options.Send == nil:
		c.answer(cannotSend())
	case !takesStep && len(p.Listings) >= batches.ListingsMax:
		c.answer(invalid("a script can only list keys with %d prefixes", batches.ListingsMax))
	case !takesStep && s.options.ReadTogether != nil && s.clusterLevel() >= protocol.Level9:
		p.ReadsSnapshot, p.MustRunAlone, p.CrossesGroups = true, true, true
		c.resume()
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

// listAll lists all keys with a prefix, without a snapshot. If they are too many and isForScan is true, the program takes
// steps instead.
func (c *call) listAll(prefix []byte, isForScan bool) {
	c.program.List(c.group.server.options.Send, c.group.shardMap(), prefix, func(err error) {
		if err == nil || (errors.Is(err, batches.ErrTooManyKeys) && isForScan && c.program.TakeSteps()) {
			c.resumeAfterListing()
			return
		}
		c.answer(batches.ListingFailed(err))
	})
}

// shardMap returns a map that has only the level and the group of each shard.
func (g *group) shardMap() *shardmap.Map {
	m := &shardmap.Map{Level: g.machine.level.Load(), Shards: make([]shardmap.Assignment, g.server.options.Shards())}
	for shard := range m.Shards {
		m.Shards[shard].Group = g.server.owner(shardmap.ShardID(shard))
	}
	return m
}

// listStep lists one page of SCAN. It may wait for the node that has issued the cursor.
func (c *call) listStep(step keyspace.Step) {
	s, p := c.group.server, c.program
	table, m := s.options.Cursors, c.group.shardMap()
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
