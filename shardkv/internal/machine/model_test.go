package machine

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/largestring"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// epoch is the group's time at the start of a test, in Unix milliseconds.
const epoch int64 = 1_800_000_000_000

// randomEntry is one entry of a random log.
type randomEntry struct {
	stamp    int64
	commands []Command
}

func (e randomEntry) entry() entry { return newEntry(e.stamp, e.commands...) }

// sessionKey identifies a session within one shard.
type sessionKey struct {
	shard shardmap.ShardID
	id    SessionID
}

// logGenerator generates random logs. It uses few keys and few sessions, so that commands affect each other.
type logGenerator struct {
	time int64
	// raisePercent is the percentage of entries that raise the feature level to 2.
	raisePercent int
	// atLevel3 is true if the log raises the level to 3 before it writes any key.
	atLevel3 bool
	ids      []SessionID
	// sentWrites holds the numbered writes so far, so that they can be repeated.
	sentWrites []*Write
	// collectionCount counts the collections created so far.
	collectionCount uint64
	seqs            map[sessionKey]uint64
	lowest          map[sessionKey]uint64
	txnGenerator
}

// newLogGenerator returns a generator whose multi-shard transactions use txnShards.
func newLogGenerator(txnShards ...shardmap.ShardID) *logGenerator {
	g := &logGenerator{txnGenerator: txnGenerator{txnShards: txnShards}, time: epoch, seqs: make(map[sessionKey]uint64), lowest: make(map[sessionKey]uint64)}
	for i := range 3 {
		g.ids = append(g.ids, SessionID{Client: uint64(i + 1), Birth: epoch})
	}
	return g
}

func (g *logGenerator) log(t *rapid.T) (log []randomEntry) {
	g.raisePercent = rapid.SampledFrom([]int{0, 10, 100}).Draw(t, "raised")
	log = append(log, randomEntry{epoch, []Command{&Birth{Generation: 1, Shards: []shardmap.ShardID{0, 1, 5}}}})
	// A string of 21 bytes needs pages only if TestLargeStringsAreTheSpec has lowered the threshold.
	g.atLevel3 = largestring.NeedsPages(21)
	if g.atLevel3 {
		g.raisePercent = 100
		log = append(log, randomEntry{epoch, []Command{&RaiseLevel{Level: 3}}})
	}
	for range rapid.IntRange(1, 60).Draw(t, "entries") {
		log = append(log, g.entry(t))
	}
	return log
}

func (g *logGenerator) entry(t *rapid.T) randomEntry {
	switch rapid.IntRange(0, 19).Draw(t, "clock") {
	case 0:
		// Enough time passes for sessions to end.
		g.time += rapid.Int64Range(50, 70).Draw(t, "minutes") * 60_000
		g.ids = append(g.ids, SessionID{Client: uint64(len(g.ids) + 1), Birth: g.time + rapid.Int64Range(-1, 61_000).Draw(t, "birth")})
	case 1:
		// The clocks jump forward or back.
		g.time += rapid.Int64Range(-180, 180).Draw(t, "minutes") * 60_000
		g.ids = append(g.ids, SessionID{Client: uint64(len(g.ids) + 1), Birth: g.time + rapid.Int64Range(-2, 26).Draw(t, "birth")*3_600_000})
	case 2, 3, 4:
		// Enough time passes for keys to expire.
		g.time += rapid.Int64Range(10, 300).Draw(t, "ms")
	default:
		g.time += rapid.Int64Range(0, 3).Draw(t, "ms")
	}
	e := randomEntry{stamp: g.time}
	if rapid.IntRange(0, 9).Draw(t, "clock back") == 0 {
		e.stamp -= 100
	}
	for range rapid.IntRange(1, 4).Draw(t, "commands") {
		e.commands = append(e.commands, g.command(t))
	}
	if rapid.IntRange(1, 100).Draw(t, "raise") <= g.raisePercent {
		// If the log has collections, the level must be raised before the first of them.
		position := 0
		if g.raisePercent < 100 {
			position = rapid.IntRange(0, len(e.commands)).Draw(t, "raised at")
		}
		e.commands = slices.Insert(e.commands, position, Command(&RaiseLevel{Level: 2}))
	}
	return e
}

func (g *logGenerator) command(t *rapid.T) Command {
	if len(g.txnShards) > 0 && rapid.IntRange(0, 3).Draw(t, "step of a transaction") == 0 {
		return g.step(t)
	}
	switch choice := rapid.IntRange(0, 19).Draw(t, "command"); {
	case choice == 0:
		return TimeOnly{}
	case choice == 1:
		return &Birth{Generation: 2, Shards: []shardmap.ShardID{9}}
	case choice == 2 && rapid.Bool().Draw(t, "ends sessions"):
		return &EndSessions{Cutoff: g.time - rapid.Int64Range(-30, 30).Draw(t, "over")*60_000}
	case choice <= 3:
		id := rapid.SampledFrom(g.ids).Draw(t, "session")
		return &Outcome{Shard: g.shard(t), ID: id, Seq: rapid.Uint64Range(1, 12).Draw(t, "seq")}
	case choice <= 6 && len(g.sentWrites) > 0:
		return rapid.SampledFrom(g.sentWrites).Draw(t, "again")
	case choice <= 9:
		return g.write(t)
	}
	return g.numberedWrite(t)
}

func (g *logGenerator) shard(t *rapid.T) shardmap.ShardID {
	return rapid.SampledFrom([]shardmap.ShardID{0, 0, 0, 0, 1, 1, 5, 9}).Draw(t, "shard")
}

// numberedWrite returns a write with the session's next number. It may skip a number.
func (g *logGenerator) numberedWrite(t *rapid.T) *Write {
	w := g.write(t)
	w.Session = g.session(t, w.Shard)
	if rapid.IntRange(0, 30).Draw(t, "acknowledges itself") == 0 {
		w.Session.Lowest = w.Session.Seq + 1
	}
	g.sentWrites = append(g.sentWrites, w)
	return w
}

// session returns the next number of a random session in the shard.
func (g *logGenerator) session(t *rapid.T, shard shardmap.ShardID) Session {
	key := sessionKey{shard, rapid.SampledFrom(g.ids).Draw(t, "session")}
	g.seqs[key] += rapid.Uint64Range(1, 2).Draw(t, "step")
	if rapid.IntRange(0, 2).Draw(t, "acknowledges") == 0 {
		g.lowest[key] = rapid.Uint64Range(g.lowest[key], g.seqs[key]).Draw(t, "lowest")
	}
	return Session{ID: key.id, Seq: g.seqs[key], Lowest: g.lowest[key]}
}

func (g *logGenerator) write(t *rapid.T) *Write {
	w := &Write{Shard: g.shard(t), Ops: g.ops(t, "ops")}
	if rapid.IntRange(0, 2).Draw(t, "transaction") == 0 {
		w.Compares = g.compares(t)
		w.Otherwise = g.ops(t, "otherwise")
	}
	return w
}

func (g *logGenerator) compares(t *rapid.T) (compares []Compare) {
	for range rapid.IntRange(1, 2).Draw(t, "compares") {
		c := Compare{
			Target:  rapid.SampledFrom([]CompareTarget{compareExists, compareAbsent, compareVersion, compareValue, compareContent}).Draw(t, "target"),
			Key:     drawKey(t),
			Version: rapid.Uint64Range(0, 8).Draw(t, "version"),
			Value:   drawValue(t),
		}
		if c.Target == compareContent {
			c = ContentIs(c.Key, Record{Value: c.Value})
			// The content of a large string is its head record, which the spec does not model.
			if g.atLevel3 {
				c.Target = compareExists
			}
		}
		compares = append(compares, c)
	}
	return compares
}

func (g *logGenerator) ops(t *rapid.T, label string) (ops []Op) {
	for range rapid.IntRange(1, 3).Draw(t, label) {
		if g.raisePercent == 100 && rapid.IntRange(0, 9).Draw(t, "collection") == 0 {
			ops = append(ops, g.collection(t)...)
			continue
		}
		ops = append(ops, g.op(t))
	}
	return ops
}

// collection returns random operations on a key that often holds a collection with pages.
func (g *logGenerator) collection(t *rapid.T) (ops []Op) {
	key := rapid.SampledFrom([]string{"aa", "aa\x00"}).Draw(t, "key of a collection")
	switch rapid.IntRange(0, 5).Draw(t, "does") {
	case 0:
		return []Op{del(key)}
	case 1:
		return []Op{put(key, "text")}
	case 2:
		o := Op{Kind: OpExpire, Key: []byte(key)}
		g.drawExpiry(t, &o)
		return []Op{o}
	}
	g.collectionCount++
	setOps := largeSet(key, g.collectionCount, rapid.SampledFrom([]uint64{0, 1, 1, 2, 3, 3, 3, cleanupPagesMax + 1}).Draw(t, "pages"))
	g.drawExpiry(t, &setOps[0])
	return setOps
}

// largeSet returns the operations that store a set with pages: first the put of its key, then one put for each page. id
// is the collection ID.
func largeSet(key string, id, pageCount uint64) []Op {
	o := put(key, string(binary.AppendUvarint(binary.BigEndian.AppendUint64(nil, id), pageCount)))
	o.Type = 3 | typeLarge
	ops := []Op{o}
	for number := range pageCount {
		page := put(string(keyname.Page([]byte(key), id, uint32(number))), "members")
		page.Type = 0x20 // the type of a page
		ops = append(ops, page)
	}
	return ops
}

func (g *logGenerator) op(t *rapid.T) Op {
	o := Op{Kind: opKind(rapid.IntRange(int(OpGet), int(OpClear)).Draw(t, "op")), Key: drawKey(t)}
	switch o.Kind {
	case OpGet:
		o.NoValue = rapid.Bool().Draw(t, "no value")
	case OpPut:
		o.Value = drawValue(t)
		o.Condition = Condition(rapid.IntRange(int(putAlways), int(putIfValue)).Draw(t, "condition"))
		o.Version = rapid.Uint64Range(0, 8).Draw(t, "version")
		o.Expected = drawValue(t)
		o.ReturnPrevious = rapid.Bool().Draw(t, "previous")
		o.KeepTTL = rapid.IntRange(0, 3).Draw(t, "keep ttl") == 0
		if !o.KeepTTL {
			g.drawExpiry(t, &o)
		}
	case OpDelete:
		o.ReturnPrevious = rapid.Bool().Draw(t, "previous")
		o.Version = rapid.SampledFrom([]uint64{0, 0, 1, 2, 3, 5, 8}).Draw(t, "version")
	case OpAppend:
		o.Value = drawValue(t)
	case OpIncr:
		o.Delta = rapid.SampledFrom([]int64{1, -1, 0, 1 << 62, -1 << 63}).Draw(t, "by")
	case OpExpire:
		g.drawExpiry(t, &o)
		o.ExpireIf = rapid.SampledFrom([]ExpireIf{0, 0, IfNone, IfAny, IfLater, IfSooner, IfAny | IfLater}).Draw(t, "expire if")
	case OpScan, OpClear:
		o.Key = nil
		o.Span = drawSpan(t, o.Kind)
	}
	return o
}

func (g *logGenerator) drawExpiry(t *rapid.T, o *Op) {
	switch rapid.IntRange(0, 3).Draw(t, "expiry") {
	case 0:
		o.TTL = rapid.Int64Range(1, 200).Draw(t, "ttl")
	case 1:
		o.ExpireAt = g.time + rapid.Int64Range(-50, 200).Draw(t, "at")
	}
}

func drawSpan(t *rapid.T, kind opKind) (s Span) {
	bound := rapid.SampledFrom([]string{"", "", "", "a", "ab", "b", "\xff", "\xff\xff"})
	s = Span{Start: []byte(bound.Draw(t, "start")), End: []byte(bound.Draw(t, "end")), Prefix: []byte(bound.Draw(t, "prefix"))}
	if kind == OpScan {
		s.Limit = rapid.Uint64Range(0, 3).Draw(t, "limit")
		s.KeysOnly = rapid.Bool().Draw(t, "keys only")
		s.CountOnly = rapid.IntRange(0, 3).Draw(t, "count only") == 0
	}
	return s
}

func drawKey(t *rapid.T) []byte {
	return []byte(rapid.SampledFrom([]string{"a", "ab", "b", "\x00", "\xff", "\xff\xff", "ab\x00"}).Draw(t, "key"))
}

func drawValue(t *rapid.T) []byte {
	return []byte(rapid.SampledFrom([]string{"", "x", "1", "-7", "007", "9223372036854775807", strings.Repeat("large", leftoverBytesMax/4)}).Draw(t, "value"))
}

// TestTheMachineIsTheSpec applies one log to the state machine and to the spec, a simple reference model. All answers
// must be equal, and all keys must be equal at the end.
func TestTheMachineIsTheSpec(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		r, s := newRig(t), new(spec)
		for i, logEntry := range newLogGenerator(0, 1, 5).log(t) {
			got, want := r.apply(t, logEntry.entry()), s.apply(logEntry.stamp, logEntry.commands)
			for j := range want {
				if show(got[j]) != show(want[j]) {
					t.Fatalf("entry %d command %d %s:\n  got  %s\n  want %s", i, j, showCommand(logEntry.commands[j]), show(got[j]), show(want[j]))
				}
			}
		}
		r.compareKeys(t, s)
		r.checkPages(t)
		if r.machine.state.Moment != s.moment {
			t.Fatalf("the group's hybrid logical clock is %d, want %d", r.machine.state.Moment, s.moment)
		}
	})
}

// TestRestartsDoNotShow applies one log on two replicas, and keeps restarting one of them, sometimes with crashes that
// lose unflushed batches. After each batch, both must have given the same answers and store the same bytes, including
// leftovers.
func TestRestartsDoNotShow(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		log := newLogGenerator(0, 1, 5).log(t)
		steadyRig, restartedRig, s := newRig(t), newRig(t), new(spec)
		// steadyAnswers holds the steady replica's answers for each entry.
		var steadyAnswers []string
		for batchStart := 0; batchStart < len(log); {
			batchEnd := batchStart + rapid.IntRange(1, min(5, len(log)-batchStart)).Draw(t, "batch")
			for _, logEntry := range log[batchStart:batchEnd] {
				steadyAnswers = append(steadyAnswers, showAll(steadyRig.apply(t, logEntry.entry())))
				s.apply(logEntry.stamp, logEntry.commands)
			}
			batchStart = batchEnd
			switch rapid.IntRange(0, 5).Draw(t, "restart or crash") {
			case 0:
				restartedRig.restart(t)
			case 1:
				restartedRig.crash(t, rapid.IntRange(0, restartedRig.model.Unflushed()).Draw(t, "flushed"))
			}
			for int(restartedRig.index) < batchEnd {
				i := int(restartedRig.index)
				if got := showAll(restartedRig.apply(t, log[i].entry())); got != steadyAnswers[i] {
					t.Fatalf("entry %d %v:\n  without restarts %s\n  with them        %s", i, log[i], steadyAnswers[i], got)
				}
			}
			if a, b := steadyRig.digests(t), restartedRig.digests(t); a != b {
				t.Fatalf("after entry %d the digests are\n  without restarts %v\n  with them        %v", batchEnd-1, a, b)
			}
			if a, b := steadyRig.writes(t), s.writes(); a != b {
				t.Fatalf("after entry %d the shards have had %v writes, want %v", batchEnd-1, a, b)
			}
		}
		sum, keys := steadyRig.contents(t)
		if otherSum, otherKeys := restartedRig.contents(t); otherSum != sum {
			t.Fatalf("the replica without restarts and the one with restarts store different records:\n%s\n----\n%s", strings.Join(keys, "\n"), strings.Join(otherKeys, "\n"))
		}
	})
}

func showAll(answers []*Answer) string {
	var lines []string
	for _, a := range answers {
		lines = append(lines, show(a))
	}
	return strings.Join(lines, "\n")
}

// writes returns the write count of each shard, and checks that ShardWrites agrees.
func (r *rig) writes(t fataler) (counts [10]uint64) {
	view, err := r.replica.View()
	if err != nil {
		t.Fatalf("writes: %v", err)
	}
	defer view.Close()
	writes, err := ShardWrites(view)
	if err != nil {
		t.Fatalf("writes: %v", err)
	}
	for shard, d := range r.digests(t) {
		counts[shard] = d.Writes
		if listedCount := writes[shardmap.ShardID(shard)]; listedCount != d.Writes {
			t.Fatalf("shard %d has had %d writes by its digest, and %d by the listing", shard, d.Writes, listedCount)
		}
	}
	return counts
}

func (s *spec) writes() (counts [10]uint64) {
	for shard, sh := range s.shards {
		counts[shard] = sh.writes
	}
	return counts
}

// compareKeys compares the stored keys with the spec.
func (r *rig) compareKeys(t *rapid.T, s *spec) {
	for id, sh := range s.shards {
		record := r.machine.shards[id]
		if record == nil || record.Writes != sh.writes {
			t.Fatalf("shard %d is %+v and should have counted %d writes", id, record, sh.writes)
		}
		view, err := r.replica.View()
		if err != nil {
			t.Fatal(err)
		}
		v := shardView{view: snapshotView{view}, shard: id, inc: record.Incarnation, time: s.time, atLeastLevel3: true}
		got, _, err := v.scan(Span{}, entryPageLimits())
		view.Close()
		if err != nil {
			t.Fatal(err)
		}
		want := s.scan(sh, Span{})
		if g, w := show(&Answer{Results: []Result{got}}), show(&Answer{Results: []Result{want}}); g != w {
			t.Fatalf("shard %d holds\n  %s\n  and should hold\n  %s", id, g, w)
		}
	}
}

// checkPages lets the machine remove the pages of deleted values, and checks that exactly the pages of existing values
// remain.
func (r *rig) checkPages(t fataler) {
	t.Helper()
	for range 20 {
		r.applyOne(t, r.machine.state.Time, TimeOnly{})
	}
	r.view(t, func(view *statestore.View) error {
		for _, sh := range r.machine.sortedShards {
			missingPages := 0
			it := view.NewIter(spaceOf(kindValue, sh))
			for ok := it.First(); ok; ok = it.Next() {
				record, err := decodeRecord(it.Value())
				if err != nil {
					return err
				}
				if record.Type == typeLargeString {
					missingPages += r.countStringPages(t, view, it.Key(), record)
				} else if record.collectionID() != 0 {
					n, _ := binary.Uvarint(record.Value[8:])
					missingPages += int(n)
				}
				if keyname.IsHidden(it.Key()[spaceBytes:]) {
					missingPages--
				}
			}
			if err := it.Close(); err != nil || missingPages != 0 {
				t.Fatalf("shard %d lacks %d pages (%v)", sh.ID, missingPages, err)
			}
		}
		return nil
	})
}

// countStringPages checks the pages of a large string, and returns how many there are.
func (r *rig) countStringPages(t fataler, view *statestore.View, storeKey []byte, record Record) (pageCount int) {
	h, key := largestring.Decode(record.Value), storeKey[spaceBytes:]
	for n := range h.PageCount() {
		stored, exists, err := view.Get(append(bytes.Clone(storeKey[:spaceBytes]), keyname.Page(key, h.ID, uint32(n))...))
		isTooLong := exists && n*h.PageBytes+len(stored)-recordHeadBytes > h.Bytes
		if err != nil || isTooLong {
			t.Fatalf("page %d of %q has %d bytes (%v)", n, key, len(stored), err)
		}
		if exists {
			pageCount++
		}
	}
	return pageCount
}

// TestLargeStringsAreTheSpec repeats the model tests with strings that have pages. The pages must make no visible
// difference.
func TestLargeStringsAreTheSpec(t *testing.T) {
	// The threshold of 20 bytes is high enough that no integer gets pages.
	defer largestring.SmallPages(20, 7)()
	t.Run("spec", TestTheMachineIsTheSpec)
	t.Run("restarts", TestRestartsDoNotShow)
	t.Run("replicas", TestReplicasAgree)
}

func showCommand(c Command) string { return strings.TrimPrefix(fmt.Sprintf("%+q", c), "&") }

// TestReplicasAgree applies one log on three replicas. The first applies entry by entry. The second uses random batches
// and restarts. The third starts from a snapshot, and no proposal waits for its answers. All must store the same bytes,
// and the first two must give the same answers.
func TestReplicasAgree(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		log := newLogGenerator(0, 1, 5).log(t)
		steadyRig, batchedRig, snapshotRig := newRig(t), newRig(t), newRig(t)
		snapshotRig.noWaiters = true
		snapshotIndex := rapid.IntRange(1, len(log)).Draw(t, "snapshot at")

		var steadyAnswers []string
		for i, logEntry := range log {
			for _, a := range steadyRig.apply(t, logEntry.entry()) {
				steadyAnswers = append(steadyAnswers, show(a))
			}
			if i+1 == snapshotIndex {
				steadyRig.copyTo(t, snapshotRig)
			} else if i+1 > snapshotIndex {
				snapshotRig.apply(t, logEntry.entry())
			}
		}
		var batchedAnswers []string
		for rest := log; len(rest) > 0; {
			n := rapid.IntRange(1, len(rest)).Draw(t, "batch")
			var batch []entry
			for _, logEntry := range rest[:n] {
				batch = append(batch, logEntry.entry())
			}
			rest = rest[n:]
			for _, a := range batchedRig.apply(t, batch...) {
				batchedAnswers = append(batchedAnswers, show(a))
			}
			if rapid.Bool().Draw(t, "restart") {
				batchedRig.restart(t)
			}
		}
		if !slices.Equal(steadyAnswers, batchedAnswers) {
			t.Fatalf("answers depend on batches or restarts:\n%s\n----\n%s", strings.Join(steadyAnswers, "\n"), strings.Join(batchedAnswers, "\n"))
		}
		sum, keys := steadyRig.contents(t)
		for name, other := range map[string]*rig{"other batches and restarts": batchedRig, "from a snapshot": snapshotRig} {
			if s, k := other.contents(t); s != sum {
				t.Fatalf("the replica with %s differs:\n%s\n----\n%s", name, strings.Join(k, "\n"), strings.Join(keys, "\n"))
			}
		}
	})
}
