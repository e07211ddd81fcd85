package machine

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// restorer inserts a set of a backup into shard 0, two pages at a time, as a restore does.
type restorer struct {
	key   string
	pages []InsertPage
	// sent is the number of pages in the stage.
	sent  int
	stage uint64
}

// backupID is the ID that the sets have in their backup.
const backupID = 7

func newRestorer(key string, pageCount int) *restorer {
	r := &restorer{key: key}
	for n := range pageCount {
		r.pages = append(r.pages, InsertPage{Number: uint32(n), Type: typeCollectionPage, Value: fmt.Appendf(nil, "page %d of %d", n, pageCount)})
	}
	return r
}

// next returns the command with the next part.
func (r *restorer) next() *Insert {
	end := min(r.sent+2, len(r.pages))
	p := InsertPart{Name: []byte(r.key), Pages: r.pages[r.sent:end], Stage: r.stage, PreviousPage: uint32(r.sent - 1)}
	if end == len(r.pages) {
		root := largeSet(r.key, backupID, uint64(len(r.pages)))[0]
		p.Root = &Record{Type: root.Type, Value: root.Value}
	}
	return &Insert{Parts: []InsertPart{p}}
}

// take takes the answer to the last command. The restorer begins again unless the outcome is InsertStaged.
func (r *restorer) take(a *Answer) InsertOutcome {
	result := a.Inserted[0]
	r.sent, r.stage = r.sent+2, result.Stage
	if result.Outcome != InsertStaged {
		r.sent = 0
	}
	return result.Outcome
}

// expect sends the next parts, which must have the given outcomes.
func (r *restorer) expect(t *testing.T, group *rig, outcomes ...InsertOutcome) {
	t.Helper()
	for i, want := range outcomes {
		if got := r.take(group.applyOne(t, group.machine.state.Time, r.next())); got != want {
			t.Fatalf("part %d of %q has the outcome %d, want %d", i, r.key, got, want)
		}
	}
}

// content returns what rig.valueOf returns for the restored set.
func (r *restorer) content() (content []string) {
	for _, page := range r.pages {
		content = append(content, string(page.Value))
	}
	return content
}

// valueOf returns the value of a key in shard 0, or those of its pages. It returns nil if the key does not exist.
func (r *rig) valueOf(t fataler, key string) (content []string, version uint64) {
	t.Helper()
	r.view(t, func(view *statestore.View) error {
		inc := r.machine.shards[0].Incarnation
		root, exists, err := ReadKey(view, 0, inc, []byte(key))
		version = root.Version
		if !exists || root.collectionID() == 0 {
			if exists {
				content = []string{string(root.Value)}
			}
			return err
		}
		content = []string{}
		return EachPage(view, 0, inc, []byte(key), func(_ []byte, page Record) error {
			content = append(content, string(page.Value))
			return nil
		})
	})
	return content, version
}

func (r *rig) expectValue(t *testing.T, key string, want ...string) {
	t.Helper()
	if got, _ := r.valueOf(t, key); !slices.Equal(got, want) {
		t.Fatalf("%q has %q, want %q", key, got, want)
	}
}

// outliveStages lets all stages expire, and checks that no page is left over.
func (r *rig) outliveStages(t fataler) {
	t.Helper()
	r.applyOne(t, r.machine.state.Time+stageLifetime.Milliseconds()+expiryStep, TimeOnly{})
	r.checkPages(t)
}

func insertStrings(keys ...string) *Insert {
	c := new(Insert)
	for _, key := range keys {
		c.Parts = append(c.Parts, InsertPart{Name: []byte(key), Root: &Record{Value: []byte("backup")}})
	}
	return c
}

func TestInsertWritesOnlyMissingKeys(t *testing.T) {
	r := newRigAtHighestLevel(t, 1)
	r.applyOne(t, epoch, plain(0, put("live", "client"), put("expired", "client"), expireIn("expired", 1)))
	r.applyOne(t, epoch, newPrepare(1, stepNumber(9, 1), part(0, put("locked", "client"))))
	a := r.applyOne(t, epoch+1, insertStrings("missing", "live", "expired", "locked"))
	if want := []InsertResult{{Outcome: InsertDone}, {Outcome: InsertExists}, {Outcome: InsertDone}, {Outcome: InsertBusy}}; !slices.Equal(a.Inserted, want) {
		t.Errorf("results %v, want %v", a.Inserted, want)
	}
	r.expectValue(t, "missing", "backup")
	r.expectValue(t, "live", "client")
	r.expectValue(t, "locked")

	r.restart(t)
	_, restoredVersion := r.valueOf(t, "expired")
	if a := r.applyOne(t, epoch+1, plain(0, put("later", "client"))); a.Results[0].Version <= restoredVersion {
		t.Errorf("a write after a restart has version %d, and a restored key has %d", a.Results[0].Version, restoredVersion)
	}
	names := [][]byte{[]byte("missing"), []byte("locked"), []byte("live"), []byte("liv")}
	if exists, _, _, err := FindKeys(r.replica, 0, names); err != nil || !slices.Equal(exists, []bool{true, false, true, false}) {
		t.Errorf("FindKeys(%q) = %v, %v", names, exists, err)
	}
}

func TestInsertNeedsAnOpenGroupAtLevel7(t *testing.T) {
	r := newRig(t)
	r.assignShards(t, epoch, 1)
	r.applyOne(t, epoch, &RaiseLevel{Level: protocol.Level6})
	if a := r.applyOne(t, epoch, insertStrings("k")); a.Refused != CodeInvalid {
		t.Errorf("level 6 answers %v", a.Refused)
	}
	r.raiseToHighestLevel(t, epoch)
	r.applyOne(t, epoch, &Close{Name: "monday"})
	if a := r.applyOne(t, epoch, insertStrings("k")); a.Refused == CodeOK {
		t.Error("a closed group takes an insert")
	}
	r.expectValue(t, "k")
}

// TestAStageEndsWholeOrNotAtAll interrupts the restore of a set after its first part.
func TestAStageEndsWholeOrNotAtAll(t *testing.T) {
	write := func(ops ...Op) func(*rig) { return func(r *rig) { r.applyOne(t, epoch, plain(0, ops...)) } }
	for name, c := range map[string]struct {
		interrupt func(*rig)
		outcome   InsertOutcome
	}{
		"a restart":                   {func(r *rig) { r.restart(t); r.applyOne(t, epoch, TimeOnly{}) }, InsertStaged},
		"a key that comes and goes":   {write(append(largeSet("a", backupID, 3), del("a"))...), InsertStaged},
		"a clear of other keys":       {write(Op{Kind: OpClear, Span: Span{Prefix: []byte("b")}}), InsertStaged},
		"a string":                    {write(put("a", "client")), InsertExists},
		"a set with the backup's ID":  {write(largeSet("a", backupID, 3)...), InsertExists},
		"a clear":                     {write(Op{Kind: OpClear, Span: Span{Prefix: []byte("a")}}), InsertStageLost},
		"a clear of all keys":         {write(Op{Kind: OpClear}), InsertStageLost},
		"a recovery":                  {func(r *rig) { r.floor++ }, InsertStageLost},
		"the end of the stage's life": {func(r *rig) { r.outliveStages(t) }, InsertStageLost},
	} {
		t.Run(name, func(t *testing.T) {
			r, set := newRigAtHighestLevel(t, 1), newRestorer("a", 5)
			set.expect(t, r, InsertStaged)
			r.expectValue(t, "a")
			c.interrupt(r)
			want, _ := r.valueOf(t, "a")
			set.expect(t, r, c.outcome)
			if c.outcome == InsertStaged {
				set.expect(t, r, InsertDone)
				want = set.content()
			}
			r.checkPages(t)
			r.outliveStages(t)
			r.expectValue(t, "a", want...)
		})
	}
}

func TestAPendingCleanupSparesARestoredSet(t *testing.T) {
	r, set := newRigAtHighestLevel(t, 1), newRestorer("a", 5)
	r.applyOne(t, epoch, plain(0, largeSet("a", backupID, 10*cleanupPagesMax)...))
	r.applyOne(t, epoch, plain(0, del("a")))
	set.expect(t, r, InsertStaged, InsertStaged, InsertDone)
	r.checkPages(t)
	r.expectValue(t, "a", set.content()...)
}

func TestAStageMovesWithItsShard(t *testing.T) {
	x := startMove(t, epoch, &RaiseLevel{Level: protocol.Highest})
	x.target.raiseToHighestLevel(t, epoch)
	finished, abandoned := newRestorer("a", 7), newRestorer("b", 7)
	finished.expect(t, x.source, InsertStaged)
	abandoned.expect(t, x.source, InsertStaged)
	for !x.copyPage(t, 1 /* bytesMax */) {
	}
	finished.expect(t, x.source, InsertStaged)
	x.handOver(t, 1 /* bytesMax */)
	finished.expect(t, x.target, InsertStaged, InsertDone)
	x.finish(t)
	x.target.outliveStages(t)
	x.target.expectValue(t, "a", finished.content()...)
	x.target.expectValue(t, "b")
}

// TestRandomInserts runs several restores of the same keys beside clients. Their commands are repeated and delayed at
// will. No insert may change a key that exists, and each restored set must be whole.
func TestRandomInserts(t *testing.T) {
	restoredSets := 0
	for seed := range uint64(60) {
		random := rand.New(rand.NewPCG(seed, 0))
		r, twin, now := newRigAtHighestLevel(t, 1), newRigAtHighestLevel(t, 1), int64(epoch)
		restorers := []*restorer{newRestorer("a", 5), newRestorer("a", 6), newRestorer("a", 1), newRestorer("b", 4)}
		var sent []Command
		for step := range 150 {
			set := restorers[random.IntN(len(restorers))]
			commands := []Command{set.next()}
			switch n := random.IntN(20); {
			case n < 10:
				sent = append(sent, commands[0])
			case n < 14 && len(sent) > 0:
				commands = []Command{sent[random.IntN(len(sent))], sent[random.IntN(len(sent))]}
				set = nil
			default:
				writes := [][]Op{{del(set.key)}, {del(set.key)}, {put(set.key, "client")}, largeSet(set.key, uint64(1000+step), 3),
					{{Kind: OpClear, Span: Span{Prefix: []byte(set.key)}}}, {{Kind: OpClear}}}
				commands = []Command{plain(0, writes[random.IntN(len(writes))]...)}
				set = nil
			}
			if random.IntN(30) == 0 {
				now += stageLifetime.Milliseconds()
			}
			if random.IntN(10) == 0 {
				r.restart(t)
			}
			before, versionBefore := r.valueOf(t, "a")
			answers := r.apply(t, newEntry(now, commands...))
			twin.apply(t, newEntry(now, commands...))
			if set != nil {
				set.take(answers[0])
			}
			after, version := r.valueOf(t, "a")
			isWhole := slices.ContainsFunc(restorers[:3], func(set *restorer) bool { return slices.Equal(after, set.content()) })
			switch _, isInsert := commands[0].(*Insert); {
			case isInsert && before != nil && (!slices.Equal(before, after) || version != versionBefore):
				t.Fatalf("seed %d, step %d: an insert has changed %q to %q", seed, step, before, after)
			case isInsert && before == nil && after != nil && !isWhole:
				t.Fatalf("seed %d, step %d: the restored set has %q", seed, step, after)
			case isInsert && before == nil && len(after) > 2:
				restoredSets++
			}
		}
		r.outliveStages(t)
		twin.outliveStages(t)
		got, records := r.contents(t)
		if want, twinRecords := twin.contents(t); got != want {
			t.Fatalf("seed %d: a restarted replica has\n%q\nand another has\n%q", seed, records, twinRecords)
		}
	}
	if restoredSets < 20 {
		t.Errorf("only %d staged sets were restored", restoredSets)
	}
}

func TestTwoStagesOfOneEntryStayApart(t *testing.T) {
	r, first, second := newRigAtHighestLevel(t, 1), newRestorer("a", 3), newRestorer("a", 4)
	answers := r.apply(t, newEntry(epoch, first.next(), second.next()))
	first.take(answers[0])
	second.take(answers[1])
	last := first.next()
	first.expect(t, r, InsertDone)
	if a := r.applyOne(t, epoch, last); a.Inserted[0].Outcome != InsertDone {
		t.Errorf("the repeated last part has the outcome %d", a.Inserted[0].Outcome)
	}
	second.expect(t, r, InsertExists)
	r.checkPages(t)
	r.expectValue(t, "a", first.content()...)
}

func TestInsertPartsThatCouldDoHarmAreRefused(t *testing.T) {
	set, page := newRestorer("a", 1).next().Parts[0].Root, []InsertPage{{Type: typeCollectionPage}}
	pageName := keyname.Page([]byte("a"), backupID, 0)
	for name, p := range map[string]InsertPart{
		"no name":                    {Root: set},
		"a page as a key":            {Name: pageName, Root: &Record{Type: typeCollectionPage}},
		"a marker":                   {Name: keyname.Remnant([]byte("a"), backupID), Root: &Record{Type: typeCleanup}},
		"a receipt without expiry":   {Name: pageName, Root: &Record{Type: typeReceipt}},
		"a key with a marker's type": {Name: []byte("a"), Root: &Record{Type: typeCleanup}},
		"nothing":                    {Name: []byte("a")},
		"pages of a short string":    {Name: []byte("a"), Root: &Record{}, Pages: page},
		"a stage for a string":       {Name: []byte("a"), Root: &Record{}, Stage: 1},
		"a page of another type":     {Name: []byte("a"), Root: set, Pages: []InsertPage{{Type: typeStage}}},
		"pages of a long name":       {Name: bytes.Repeat([]byte("a"), 40_000), Pages: page},
	} {
		if p.Check() == nil {
			t.Errorf("%s is accepted", name)
		}
	}
}
