package machine

import (
	"bytes"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// TestOverPebble applies the same log to a Pebble store and to the model store. Both must end up with the same
// contents.
func TestOverPebble(t *testing.T) {
	modelRig, pebbleRig := newRig(t), newPebbleRig(t)
	for _, r := range []*rig{modelRig, pebbleRig} {
		r.assignShards(t, epoch, 2)
		for i := range 200 {
			key := fmt.Sprint("key", i%20)
			stamp := epoch + int64(i)*10
			r.apply(t,
				newEntry(stamp, numbered(0, alice, uint64(i+1), uint64(max(1, i-3)), put(key, fmt.Sprint(i)), incr("n", 1), get(key))),
				newEntry(stamp, plain(1, appendTo("log", "x"), expireIn("log", 55)), plain(0, expireIn(key, int64(i)), scanAll())))
			if i%50 == 49 {
				r.applyOne(t, stamp, plain(0, Op{Kind: OpClear, Span: Span{Prefix: []byte("key1")}}))
				r.restart(t)
			}
		}
	}
	want, keys := modelRig.contents(t)
	if got, gotKeys := pebbleRig.contents(t); got != want {
		t.Fatalf("over Pebble:\n%q\nover the model:\n%q", gotKeys, keys)
	}
	for shard := range shardmap.ShardID(2) {
		a, err := Digest(modelRig.replica, shard)
		b, err2 := Digest(pebbleRig.replica, shard)
		// Only the commands of shard 0 have a session, so only that shard stores answers.
		wantAnswers := shard == 0
		if err != nil || err2 != nil || a != b || a.Keys == 0 || (a.Answers > 0) != wantAnswers {
			t.Fatalf("shard %d has the digest %+v (%v) in the model and %+v (%v) in Pebble, want equal digests with keys", shard, a, err, b, err2)
		}
	}
}

// TestSmallEntriesWithLargeEffects appends to many large values in one entry. Commands beyond the entry's work limit
// must get BUSY, have no effect, and succeed when retried.
func TestSmallEntriesWithLargeEffects(t *testing.T) {
	for _, r := range []*rig{newRig(t), newPebbleRig(t)} {
		r.assignShards(t, epoch, 1)
		const keyCount = 40
		var commands []Command
		for i := range uint64(keyCount) {
			key := fmt.Sprint("key", i)
			r.applyOne(t, epoch, plain(0, put(key, strings.Repeat("v", limits.ValueBytesMax-keyCount))))
			commands = append(commands, numbered(0, alice, i+1, 1, appendTo(key, "x")))
		}
		for round := 1; len(commands) > 0; round++ {
			var busyCommands []Command
			for i, a := range r.apply(t, newEntry(epoch, commands...)) {
				switch {
				case a.Refused == CodeBusy:
					busyCommands = append(busyCommands, commands[i])
				case a.Refused != CodeOK || a.Results[0].Number != limits.ValueBytesMax-keyCount+1:
					t.Fatalf("round %d, command %d got code %v (%s) and the results %+v, want BUSY or a single append", round, i, a.Refused, a.Message, a.Results)
				case len(busyCommands) > 0:
					t.Fatalf("round %d: command %d was applied after one that exceeded the limit", round, i)
				}
			}
			if len(busyCommands) == len(commands) || (round == 1 && len(busyCommands) == 0) {
				t.Fatalf("round %d: %d of %d commands got BUSY, want some progress, and some BUSY in the first round", round, len(busyCommands), len(commands))
			}
			commands = busyCommands
		}
	}
}

// TestSmallEntriesWithLargeAnswers checks that values in recorded answers count against the entry's limit, even if the
// next write frees their slot.
func TestSmallEntriesWithLargeAnswers(t *testing.T) {
	r := newPebbleRig(t)
	r.assignShards(t, epoch, 1)
	r.applyOne(t, epoch, plain(0, put("big", strings.Repeat("v", limits.ValueBytesMax-100))))
	var commands []Command
	for i := range uint64(42) {
		id := alice
		id.Client += i + 1000
		ops := append([]Op{put("k", "x")}, slices.Repeat([]Op{get("big")}, 2)...)
		commands = append(commands, numbered(0, id, 1, 1, ops...), numbered(0, id, 2, 2, put("k", "x")))
	}
	b := r.replica.NewBatch()
	defer b.Close()
	e := newEntry(epoch, commands...)
	results := make([]any, len(commands))
	if err := r.machine.Apply(b, Entry{Index: r.index + 1, Term: 1, Stamp: epoch, Commands: e.commands, Waited: true}, results); err != nil {
		t.Fatal(err)
	}
	if a := results[len(results)-1].(*Answer); a.Refused != CodeBusy {
		t.Errorf("the last of %d commands was carried out: %v", len(commands), a.Refused)
	}
	if bytesMax := limits.EntryWorkBytesMax + limits.RequestResultBytesMax; b.Bytes() > bytesMax {
		t.Errorf("the batch holds %d bytes, want at most %d", b.Bytes(), bytesMax)
	}
}

// TestTheDigestSeesEverything checks that a shard's digest covers everything that is stored for the shard, and nothing
// else.
func TestTheDigestSeesEverything(t *testing.T) {
	newFilledRig := func() *rig {
		r := newRig(t)
		r.assignShards(t, epoch, 2)
		r.applyOne(t, epoch, plain(0, put("a", "1"), put("b", "2")))
		return r
	}
	digest := func(r *rig) ShardDigest {
		d, err := Digest(r.replica, 0)
		if err != nil {
			t.Fatal(err)
		}
		return d
	}
	want := digest(newFilledRig())
	if want.Keys != 2 || want.Writes != 2 {
		t.Fatalf("the digest is %+v, want 2 keys and 2 writes", want)
	}
	for name, w := range map[string]*Write{
		"value":   plain(0, put("a", "2")),
		"version": plain(0, put("a", "1")),
		"expiry":  plain(0, expireIn("a", 1000)),
		"key":     plain(0, put("c", "1")),
		"delete":  plain(0, del("a")),
		"answer":  numbered(0, alice, 1, 1, get("a")),
		"writes":  plain(0, put("c", ""), del("c")),
	} {
		r := newFilledRig()
		r.applyOne(t, epoch, w)
		if digest(r) == want {
			t.Errorf("the change %q does not change the digest", name)
		}
	}
	r := newFilledRig()
	r.applyOne(t, epoch+5, plain(1, put("elsewhere", "1")))
	if digest(r) != want {
		t.Error("a write to another shard changes the digest")
	}
}

func TestKeysExpireByGroupTime(t *testing.T) {
	r := newRig(t)
	r.assignShards(t, epoch, 1)
	r.applyOne(t, epoch, plain(0, put("k", "v"), expireIn("k", 100)))
	if due := r.machine.NextDue(); due != epoch+100 {
		t.Fatalf("the next entry is due after %d ms, want 100", due-epoch)
	}
	statusAt := func(stamp int64) Status { return r.applyOne(t, stamp, plain(0, get("k"))).Results[0].Status }
	if statusAt(epoch+99) != StatusDone || statusAt(epoch+50) != StatusDone {
		t.Fatal("the key expired too early")
	}
	isStored := func() bool {
		_, ok, err := r.replica.Get(valueKey(0, 1, []byte("k")))
		if err != nil {
			t.Fatal(err)
		}
		return ok
	}
	if !isStored() || statusAt(epoch+100) != StatusAbsent || statusAt(epoch+1) != StatusAbsent {
		t.Fatal("the key did not expire, or came back")
	}
	if isStored() {
		t.Fatal("the key was not removed")
	}
	if r.machine.NextDue() != math.MaxInt64 {
		t.Fatalf("an entry is still due after %d ms, want none", r.machine.NextDue()-epoch)
	}
}

// TestManyKeysExpireOverSeveralEntries checks that each entry removes a bounded number of expired keys, but that all of
// them become invisible at once.
func TestManyKeysExpireOverSeveralEntries(t *testing.T) {
	r := newRig(t)
	r.assignShards(t, epoch, 1)
	n := 2*expiredPerIdleEntry + 10
	for i := range n {
		r.applyOne(t, epoch, plain(0, Op{Kind: OpPut, Key: fmt.Append(nil, i), TTL: 50}))
	}
	stepTime := int64(epoch+50)/expiryStep*expiryStep + expiryStep
	count := func(stamp int64) uint64 {
		return r.applyOne(t, stamp, plain(0, Op{Kind: OpScan, Span: Span{CountOnly: true}})).Results[0].Count
	}
	if visibleCount := count(stepTime - 1); visibleCount != 0 {
		t.Fatalf("%d expired keys are seen", visibleCount)
	}
	if d, _ := Digest(r.replica, 0); d.Keys != uint64(n) || r.machine.NextDue() != stepTime {
		t.Fatalf("before the next expiryStep, %d keys are stored, want %d; their removal is due at %d, want %d", d.Keys, n, r.machine.NextDue(), stepTime)
	}
	entryCount := 0
	for r.machine.NextDue() != math.MaxInt64 {
		if visibleCount := count(stepTime); visibleCount != 0 {
			t.Fatalf("%d expired keys are seen", visibleCount)
		}
		entryCount++
		if entryCount > 3 {
			t.Fatal("removing the keys takes more than 3 entries")
		}
	}
	if entryCount != 3 {
		t.Fatalf("%d entries removed %d keys, want 3 entries", entryCount, n)
	}
	if d, _ := Digest(r.replica, 0); d.Keys != 0 {
		t.Fatalf("%d keys are left", d.Keys)
	}
}

func TestBirthHappensOnce(t *testing.T) {
	r := newRig(t)
	wantCode(t, r.applyOne(t, epoch, plain(0, put("k", "v"))), CodeUnavailable)
	if r.machine.HasShards() {
		t.Fatal("the machine reports shards before the Birth command")
	}
	r.assignShards(t, epoch, 1)
	r.applyOne(t, epoch, plain(0, put("k", "v")))
	wantCode(t, r.applyOne(t, epoch, &Birth{Generation: 3, Shards: nil}), CodeOK)
	r.assignShards(t, epoch, 4)
	if a := r.applyOne(t, epoch, plain(0, get("k"))); string(a.Results[0].Value) != "v" || !r.machine.HasShards() {
		t.Fatalf("the second birth changed something: %s", show(a))
	}
	wantCode(t, r.applyOne(t, epoch, plain(3, put("k", "v"))), CodeMoved)
}

// TestAShardThatWentChangesNothing checks that ownership is verified when an entry is applied. For a shard that the
// group does not serve, nothing is recorded and no recorded answer is replayed.
func TestAShardThatWentChangesNothing(t *testing.T) {
	r := newRig(t)
	r.assignShards(t, epoch, 1)
	earlierWrite := numbered(0, alice, 1, 1, put("k", "v"))
	r.applyOne(t, epoch, earlierWrite)
	for _, state := range []ShardState{ShardAbsent, ShardImporting, ShardHandedOff} {
		r.machine.shards[0].State = state
		sum, _ := r.contents(t)
		for _, c := range []Command{earlierWrite, numbered(0, alice, 2, 1, put("k", "w")), plain(0, del("k")), &Outcome{Shard: 0, ID: alice, Seq: 3}} {
			wantCode(t, r.applyOne(t, epoch, c), CodeMoved)
		}
		if sumAfter, _ := r.contents(t); sumAfter != sum {
			t.Fatalf("a write to a shard that is %v changed something", state)
		}
	}
	r.machine.shards[0].State = ShardExporting
	r.machine.shards[0].export = new(Export)
	wantCode(t, r.applyOne(t, epoch, numbered(0, alice, 2, 1, put("k", "w"))), CodeOK)
}

// TestWhatIsNotUnderstoodStops checks that a committed command that this release cannot decode causes an error, instead
// of being skipped.
func TestWhatIsNotUnderstoodStops(t *testing.T) {
	valid := EncodeCommand(plain(0, put("k", "v")))
	newerVersion := bytes.Clone(valid)
	newerVersion[0] = commandVersion + 1
	unknownKind := bytes.Clone(valid)
	unknownKind[1] = 200
	for name, b := range map[string][]byte{"newer": newerVersion, "unknown": unknownKind, "short": valid[:len(valid)-1], "long": append(bytes.Clone(valid), 0), "empty": nil} {
		r := newRig(t)
		r.assignShards(t, epoch, 1)
		batch := r.replica.NewBatch()
		err := r.machine.Apply(batch, Entry{Index: 2, Term: 1, Stamp: epoch, Commands: [][]byte{b}}, make([]any, 1))
		batch.Close()
		if err == nil {
			t.Errorf("a %s command was applied", name)
		}
	}
}

func TestPagesOfAScan(t *testing.T) {
	r := newRig(t)
	r.assignShards(t, epoch, 1)
	value := string(make([]byte, 300<<10))
	for i := range 10 {
		r.applyOne(t, epoch, plain(0, put(fmt.Sprint("k", i), value)))
	}
	var keys []string
	start := []byte(nil)
	pageIndex := 0
	for ; pageIndex < 20; pageIndex++ {
		res := r.applyOne(t, epoch, plain(0, Op{Kind: OpScan, Span: Span{Start: start}})).Results[0]
		size := 0
		for _, p := range res.Pairs {
			keys = append(keys, string(p.Key))
			size += len(p.Key) + len(p.Value)
		}
		if size > scanBytesMax {
			t.Fatalf("a page has %d bytes, want at most scanBytesMax", size)
		}
		start = res.Next
		if start == nil {
			break
		}
	}
	if fmt.Sprint(keys) != "[k0 k1 k2 k3 k4 k5 k6 k7 k8 k9]" || pageIndex != 3 {
		t.Fatalf("the scan returned %d pages with the keys %v, want 4 pages with k0 to k9", pageIndex+1, keys)
	}
	r.applyOne(t, epoch, plain(0, put("k0", string(make([]byte, limits.ValueBytesMax)))))
	if res := r.applyOne(t, epoch, plain(0, scanAll())).Results[0]; len(res.Pairs) != 1 || string(res.Next) != "k1" {
		t.Fatalf("a large first value makes a page of %d keys, want 1", len(res.Pairs))
	}
}

// TestASnapshotReplacesEverything checks that a snapshot replaces everything the machine had in
// memory.
func TestASnapshotReplacesEverything(t *testing.T) {
	snapshotSource, r := newRig(t), newRig(t)
	snapshotSource.assignShards(t, epoch, 1)
	snapshotSource.applyOne(t, epoch, plain(0, put("k", "v")))
	r.assignShards(t, epoch, 3)
	r.applyOne(t, epoch+5, numbered(2, alice, 1, 1, Op{Kind: OpPut, Key: []byte("x"), TTL: 10}))

	machine := r.machine
	snapshotSource.copyTo(t, r)
	if _, err := machine.Reload(r.replica); err != nil {
		t.Fatal(err)
	}
	r.machine = machine
	if machine.NextDue() != math.MaxInt64 || machine.state.Time != epoch {
		t.Fatalf("after the snapshot an entry is due at %d and the time is %d, want nothing due and the snapshot's time", machine.NextDue(), machine.state.Time)
	}
	wantCode(t, r.applyOne(t, epoch, numbered(2, alice, 1, 1, put("x", "y"))), CodeMoved)
	a := r.applyOne(t, epoch, numbered(0, alice, 1, 1, get("k"), put("k", "w")))
	if string(a.Results[0].Value) != "v" || a.Replayed || a.Results[1].Version != 2 {
		t.Fatalf("a get and a put after the snapshot got %s, want the snapshot's value and version 2", show(a))
	}
}

// TestTheGroupsTimeIsStored checks that the group's time is stored again after a snapshot has replaced it with an
// earlier one.
func TestTheGroupsTimeIsStored(t *testing.T) {
	snapshotSource, r := newRig(t), newRig(t)
	snapshotSource.assignShards(t, epoch, 1)
	r.assignShards(t, epoch, 1)
	r.applyOne(t, epoch+5, TimeOnly{})
	machine := r.machine
	snapshotSource.copyTo(t, r)
	if _, err := machine.Reload(r.replica); err != nil {
		t.Fatal(err)
	}
	r.machine = machine
	r.applyOne(t, epoch+5, TimeOnly{})
	r.restart(t)
	if r.machine.state.Time != epoch+5 {
		t.Fatalf("the group's time is %d ms after the epoch, want 5", r.machine.state.Time-epoch)
	}
}

func TestEdgesOfExpiry(t *testing.T) {
	r := newRig(t)
	r.assignShards(t, epoch, 1)
	// A TTL of -epoch gives the expiry 0. That is in the past, and must not be taken for "never".
	a := r.applyOne(t, epoch, plain(0, put("k", "v"), expireIn("k", -epoch), get("k")))
	if a.Results[2].Status != StatusAbsent {
		t.Fatalf("the key has not expired: %s", show(a))
	}
	// KeepTTL does not keep the expiry of a key that has already expired.
	putExpired := Op{Kind: OpPut, Key: []byte("k"), ExpireAt: epoch - 1}
	putKeepTTL := Op{Kind: OpPut, Key: []byte("k"), Value: []byte("w"), KeepTTL: true}
	a = r.applyOne(t, epoch, plain(0, putExpired, get("k"), putKeepTTL, get("k")))
	if a.Results[1].Status != StatusAbsent || a.Results[3].Status != StatusDone || a.Results[3].Expires != 0 {
		t.Fatalf("a put with KeepTTL over an expired key got %s, want a key without expiry", show(a))
	}
	// An expiry far in the future must not overflow.
	a = r.applyOne(t, epoch, plain(0, expireIn("k", math.MaxInt64), get("k")))
	if a.Results[1].Expires != math.MaxInt64 {
		t.Fatalf("the maximum TTL gave %s, want the expiry MaxInt64", show(a))
	}
}

func TestAValueDoesNotGrowPastItsLimit(t *testing.T) {
	r := newRig(t)
	r.assignShards(t, epoch, 1)
	r.applyOne(t, epoch, plain(0, put("k", string(make([]byte, limits.ValueBytesMax-1)))))
	a := r.applyOne(t, epoch, plain(0, appendTo("k", "xy"), appendTo("k", "x"), appendTo("k", "x")))
	got := [3]Status{a.Results[0].Status, a.Results[1].Status, a.Results[2].Status}
	if got != [3]Status{StatusTooLarge, StatusDone, StatusTooLarge} || a.Results[1].Number != limits.ValueBytesMax {
		t.Fatalf("three appends got %s, want only the one that fits applied", show(a))
	}
}

// TestNamesAndValuesDoNotRunTogether checks that a record's hash depends on its kind and on where its name ends. It also
// checks that ShardDigest adds hashes as 128-bit numbers.
func TestNamesAndValuesDoNotRunTogether(t *testing.T) {
	high1, low1 := digestOf(kindValue, []byte("a"), []byte("bc"))
	high2, low2 := digestOf(kindValue, []byte("ab"), []byte("c"))
	high3, low3 := digestOf(kindAnswer, []byte("a"), []byte("bc"))
	equalsSecond := high1 == high2 && low1 == low2
	equalsThird := high1 == high3 && low1 == low3
	if equalsSecond || equalsThird {
		t.Fatal("different records have one digest")
	}
	var sum ShardDigest
	// Each addition overflows the lower half, so the carry must reach the upper half.
	for range 8 {
		sum.Low = math.MaxUint64
		highBefore := sum.High
		sum.add(kindValue, []byte("a"), []byte("bc"))
		if sum.High != highBefore+high1+1 {
			t.Fatalf("the sum of %x and %x has the upper half %x", highBefore, high1, sum.High)
		}
	}
}

// TestWhatAnEntryAllocates checks that applying numbered puts allocates for the entry and the
// batch, not for each write.
func TestWhatAnEntryAllocates(t *testing.T) {
	// An entry in a batch of its own allocates about 8 times. The limit is higher because pools drop memory at random
	// under the race detector.
	const writeCount, allocsMax = 64, 40
	for _, noWaiters := range []bool{false, true} {
		r := newPebbleRig(t)
		r.assignShards(t, epoch, 4)
		r.noWaiters = noWaiters
		puts := newPutSource(4, 2*writeCount)
		entries := []entry{{stamp: epoch}}
		got := testing.AllocsPerRun(200, func() {
			puts.arena.b = puts.arena.b[:0]
			entries[0].commands = entries[0].commands[:0]
			entries[0].stamp++
			for range writeCount {
				entries[0].commands = append(entries[0].commands, puts.next())
			}
			r.applyOnly(t, entries)
		})
		t.Logf("an entry of %d writes allocates %.1f times, noWaiters %v", writeCount, got, noWaiters)
		if got > allocsMax {
			t.Errorf("an entry of %d writes allocates %.1f times, noWaiters %v: more than %d", writeCount, got, noWaiters, allocsMax)
		}
	}
}
