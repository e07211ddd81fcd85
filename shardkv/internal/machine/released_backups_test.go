package machine

import (
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// closeCommand returns a random Close that the recording's level allows.
func (rec *recording) closeCommand() *Close {
	c := &Close{Name: pickOf(rec, "one", "two"), DryRun: rec.pick(5) == 0}
	if rec.level < protocol.Level4 {
		return c
	}
	c.Reason = Reason(rec.pick(4))
	switch c.Reason {
	case ForFollow, ForImport:
		c.Until = rec.time - 1000
	case ForFreeze:
		c.Name = "freeze"
		if rec.level >= protocol.Level5 {
			c.Name = pickOf(rec, "freeze", "freeze", "thawing", "exported", "replaced-by-c2")
		}
	}
	return c
}

// closedGroupCommand returns a random command of a restore, a standby, an import or a freeze. It usually fits the state
// of the group.
func (rec *recording) closedGroupCommand(closed ClosedState) Command {
	name := pickOf(rec, closed.Name, closed.Name, closed.Name, closed.Name, "one")
	round := uint64(0)
	if rec.level >= protocol.Level4 {
		round = pickOf(rec, 0, 1, closed.Round, closed.Round, closed.Round+1)
	}
	switch choice := rec.pick(10); {
	case choice <= 2:
		return rec.closeCommand()
	case choice <= 4 && rec.level >= protocol.Level4:
		return &Open{Name: name, Mode: OpenMode(rec.pick(5)), Round: round}
	case choice <= 4:
		return &Open{Name: name, Mode: OpenMode(rec.pick(4))}
	case choice == 5:
		return &NoteBackup{Time: rec.time - int64(rec.pick(10_000))}
	case choice == 6 && rec.level >= protocol.Level4:
		c := &Hold{Name: name, Until: rec.time - int64(rec.pick(2000)), Lag: pickOf[int64](rec, -1, 0, 700), Round: round}
		if rec.level >= protocol.Level5 {
			c.Standby = StandbyReport{Source: pickOf(rec, "", "archive"), CoveredUntil: c.Until, WrittenRound: pickOf(rec, 0, round), Finish: rec.pick(4) == 0}
		}
		return c
	}
	c := &Load{Name: name, VersionFloor: uint64(rec.pick(2000)), Write: Write{Shard: 0}}
	c.Ops = []Op{{Kind: OpPut, Key: rec.key(), Value: rec.value(), Type: byte(rec.pick(2)), ExpireAt: pickOf(rec, 0, 0, rec.time+100)}}
	if rec.level >= protocol.Level4 && rec.pick(2) == 0 {
		c.Incremental = true
		c.Round = round
		c.Ops = pickOf(rec, c.Ops, rec.typedPut(rec.typedKey()), []Op{{Kind: OpClear}}, []Op{del("a")})
	} else if rec.pick(2) == 0 {
		c.Session = rec.nextNumber(0)
	}
	return c
}

// recordClosedGroups closes a group for each reason, loads keys and opens it in each mode, while clients write.
func recordClosedGroups(t *testing.T, rec *recording) {
	r := rec.newGroup(t, 2)
	for range 2500 {
		rec.advanceTime()
		closed := r.machine.state.Closed
		switch rec.pick(12) {
		case 0:
			rec.apply(t, r, rec.write(0))
		case 1:
			rec.apply(t, r, plain(0, Op{Kind: OpClear}))
		case 2:
			s := rec.nextNumber(1)
			s.ID.Client = pickOf(rec, s.ID.Client, protocol.ImportClient(closed.Name, s.ID.Client))
			rec.apply(t, r, pickOf[Command](rec, &Write{Session: s, Ops: []Op{put("i", "v")}}, &Outcome{ID: s.ID, Seq: s.Seq}))
		default:
			rec.apply(t, r, rec.closedGroupCommand(closed))
		}
		rec.recordStored(t, r)
	}
}

// recordInserts restores keys beside clients, at once and in stages. Some stages are overtaken, cleared or too slow.
func recordInserts(t *testing.T, rec *recording) {
	r := rec.newGroup(t, 2)
	insert := func(p InsertPart) uint64 {
		a := rec.apply(t, r, &Insert{Parts: []InsertPart{p}})
		rec.recordStored(t, r)
		return a.Inserted[0].Stage
	}
	page := func(number uint32) []InsertPage {
		return []InsertPage{{Number: number, Type: 0x20, Value: rec.value()}}
	}
	for _, shard := range []shardmap.ShardID{1, 2} {
		rec.apply(t, r, &Insert{Shard: shard, Parts: []InsertPart{{Name: []byte("a"), Root: &Record{}}}})
	}
	for range 150 {
		rec.advanceTime()
		name := []byte(pickOf(rec, "a", "b", "c"))
		root := &Record{Type: 0x41, Value: pagedValue(7, 0, 0), Expires: pickOf(rec, 0, rec.time+200)}
		switch rec.pick(6) {
		case 0:
			insert(InsertPart{Name: name, Root: &Record{Value: rec.value(), Expires: root.Expires}})
		case 1:
			insert(InsertPart{Name: keyname.Receipt(name, rec.key()), Root: &Record{Type: 0x23, Value: []byte("+OK"), Expires: rec.time + 200}})
		case 2:
			insert(InsertPart{Name: name, Pages: page(1), Root: root})
		default:
			stage := insert(InsertPart{Name: name, Pages: page(1)})
			rec.time += pickOf[int64](rec, 0, 0, 299_999, 300_000)
			rec.apply(t, r, plain(0, pickOf(rec, get("a"), get("a"), put("a", "v"), Op{Kind: OpClear})))
			insert(InsertPart{Name: name, Stage: stage, PreviousPage: 1, Pages: page(2)})
			for range 1 + rec.pick(2) {
				insert(InsertPart{Name: name, Stage: stage, PreviousPage: 2, Pages: page(3), Root: root})
			}
		}
		rec.apply(t, r, plain(0, Op{Kind: OpDelete, Key: pickOf(rec, name, name, []byte("a"))}))
	}
	s := rec.nextNumber(0)
	rec.apply(t, r, &Prepare{Session: s, Home: TxnNumber{Shard: 9, ID: s.ID, Seq: 1}, Parts: []TxnPart{part(0, put("locked", "v"))}})
	insert(InsertPart{Name: []byte("locked"), Root: &Record{}})
}
