package machine

import (
	"crypto/sha256"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// rig runs one replica's state machine on a store.
type rig struct {
	store *statestore.Store
	// model is nil if the store is Pebble.
	model   *statestore.Model
	replica *statestore.Replica
	machine *Machine
	index   raft.Index
	// results is a buffer that applyOnly reuses.
	results []any
	// termChanges is how often the term has changed. Entries have the term 1+termChanges.
	termChanges raft.Term
	// floor is passed to the machine as Entry.Floor. It is 0 at first. A test raises it to simulate a recovery of the
	// group, after which the group ignores its lost replicas, whose IDs are below the floor.
	floor raft.ReplicaID
	// noWaiters is true if no proposal waits for the answers.
	noWaiters bool
	// changeCount is the number of changes that the last batch made to the store.
	changeCount int
	// runScan runs digest scans. If it is nil, they run at once.
	runScan func(*DigestScan)
	// sweeps holds the keys for which the machine has requested a sweep, which removes the expired fields of a hash.
	sweeps []string
	// hasPinnedPages is true if moves from this group take their pages from pinnedPage.
	hasPinnedPages bool
	// afterApply, if not nil, is called at the end of apply. timeBefore is the group's time before the entries.
	afterApply func(t fataler, entries []entry, answers []*Answer, timeBefore int64)
}

const (
	rigGroup   raft.GroupID = 7
	otherGroup              = rigGroup + 1
)

// fataler is a test, a benchmark or a rapid check.
type fataler interface {
	Helper()
	Fatalf(format string, args ...any)
}

func newRig(t fataler) *rig {
	model := statestore.NewModel()
	r := &rig{model: model, store: statestore.OpenModel(model, nil)}
	r.open(t)
	return r
}

// newPebbleRig returns a rig on an in-memory Pebble store.
func newPebbleRig(t testing.TB) *rig {
	store, err := statestore.Open(statestore.Options{
		Dir:     "state",
		FS:      vfs.NewMem(),
		Logger:  slog.New(slog.DiscardHandler),
		OnFatal: func(err error) { panic(err) },
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { store.Close() })
	r := &rig{store: store}
	r.open(t)
	return r
}

func (r *rig) open(t fataler) {
	t.Helper()
	r.replica = r.store.Replica(raft.ReplicaKey{Group: rigGroup, Replica: 1})
	r.restart(t)
}

// restart replaces the state machine with a new one, which rebuilds its in-memory state from the store.
func (r *rig) restart(t fataler) {
	t.Helper()
	r.machine = New(rigGroup)
	r.reload(t)
}

// reload makes the current machine read the store again, as it does after a snapshot.
func (r *rig) reload(t fataler) {
	t.Helper()
	update, err := r.machine.Reload(r.replica)
	if err != nil {
		t.Fatalf("reloading the machine: %v", err)
	}
	r.handleUpdate(t, update)
}

// handleUpdate handles the sweeps and scans that an Update requests.
func (r *rig) handleUpdate(t fataler, update Update) {
	for _, key := range update.Sweeps {
		r.sweeps = append(r.sweeps, string(key))
	}
	for _, s := range update.Scans {
		if r.runScan != nil {
			r.runScan(s)
		} else if err := s.Run(nil); err != nil {
			t.Fatalf("scan: %v", err)
		}
	}
}

// crash loses all unflushed batches except the first n. The rig continues from there.
func (r *rig) crash(t fataler, n int) {
	t.Helper()
	r.model.FlushSome(n)
	r.model.Crash()
	r.store = statestore.OpenModel(r.model, nil)
	r.open(t)
	var err error
	if r.index, _, _, err = r.replica.Applied(); err != nil {
		t.Fatalf("applied: %v", err)
	}
}

// digests returns the digests of the shards that tests use.
func (r *rig) digests(t fataler) (digests [10]ShardDigest) {
	t.Helper()
	for shard := range digests {
		var err error
		digests[shard], err = Digest(r.replica, shardmap.ShardID(shard))
		if err != nil {
			t.Fatalf("digest of shard %d: %v", shard, err)
		}
	}
	return digests
}

// entry is an entry of the log.
type entry struct {
	stamp    int64
	commands [][]byte
}

func newEntry(stamp int64, commands ...Command) entry {
	e := entry{stamp: stamp}
	for _, c := range commands {
		e.commands = append(e.commands, EncodeCommand(c))
	}
	return e
}

// apply applies entries as one batch, and returns the answers to all commands.
func (r *rig) apply(t fataler, entries ...entry) (answers []*Answer) {
	t.Helper()
	timeBefore := r.machine.state.Time
	results := r.applyOnly(t, entries)
	for _, result := range results {
		a, _ := result.(*Answer)
		answers = append(answers, a)
	}
	if r.afterApply != nil {
		r.afterApply(t, entries, answers, timeBefore)
	}
	return answers
}

// applyOnly is like apply, but does not convert the results. They are valid until the next call.
func (r *rig) applyOnly(t fataler, entries []entry) []any {
	b := r.replica.NewBatch()
	n := 0
	for _, e := range entries {
		n += len(e.commands)
	}
	clear(r.results)
	r.results = slices.Grow(r.results[:0], n)[:n]
	rest := r.results
	for _, e := range entries {
		r.index++
		err := r.machine.Apply(b, Entry{Index: r.index, Term: 1 + r.termChanges, Stamp: e.stamp, Floor: r.floor, Commands: e.commands, Waited: !r.noWaiters}, rest[:len(e.commands)])
		if err != nil {
			t.Fatalf("entry %d: %v", r.index, err)
		}
		rest = rest[len(e.commands):]
	}
	r.machine.Finish(b)
	b.SetApplied(r.index, 1, raft.Membership{})
	r.changeCount = b.Changes()
	if err := b.Commit(); err != nil {
		t.Fatalf("commit through %d: %v", r.index, err)
	}
	r.handleUpdate(t, r.machine.Committed(r.index))
	return r.results
}

// applyOne applies a single command.
func (r *rig) applyOne(t fataler, stamp int64, c Command) *Answer {
	t.Helper()
	return r.apply(t, newEntry(stamp, c))[0]
}

// assignShards gives the group shards 0 to n-1.
func (r *rig) assignShards(t fataler, stamp int64, n int) {
	t.Helper()
	c := &Birth{Generation: 1}
	for shard := range n {
		c.Shards = append(c.Shards, shardmap.ShardID(shard))
	}
	if a := r.applyOne(t, stamp, c); a.Refused != CodeOK {
		t.Fatalf("the Birth command was refused: %v %s", a.Refused, a.Message)
	}
}

// contents returns a hash of everything that the replica stores, except its applied index. keys lists the records for
// failure messages.
func (r *rig) contents(t fataler) (sum string, keys []string) {
	t.Helper()
	hash := sha256.New()
	it := r.replica.NewIter(nil, nil)
	for ok := it.First(); ok; ok = it.Next() {
		fmt.Fprintf(hash, "%d %d ", len(it.Key()), len(it.Value()))
		hash.Write(it.Key())
		hash.Write(it.Value())
		keys = append(keys, fmt.Sprintf("%q = %q", it.Key(), it.Value()))
	}
	if err := it.Close(); err != nil {
		t.Fatalf("contents: %v", err)
	}
	return fmt.Sprintf("%x", hash.Sum(nil)), keys
}

// copyTo copies the replica's state to another rig, as a snapshot does.
func (r *rig) copyTo(t fataler, target *rig) {
	t.Helper()
	snapshot, err := r.replica.Snapshot()
	if err != nil {
		t.Fatalf("snapshot: %v", err)
	}
	defer snapshot.Close()
	install := target.replica.NewInstall(snapshot.Mark)
	for {
		chunk, err := snapshot.Next()
		if err == io.EOF {
			break
		}
		if err != nil {
			t.Fatalf("snapshot: %v", err)
		}
		if err := install.Add(chunk); err != nil {
			t.Fatalf("install: %v", err)
		}
	}
	if err := install.Finish(); err != nil {
		t.Fatalf("install: %v", err)
	}
	target.index = snapshot.Mark.Index
	target.restart(t)
}

// The functions below build operations and commands.

func get(key string) Op                 { return Op{Kind: OpGet, Key: []byte(key)} }
func put(key, value string) Op          { return Op{Kind: OpPut, Key: []byte(key), Value: []byte(value)} }
func del(key string) Op                 { return Op{Kind: OpDelete, Key: []byte(key)} }
func incr(key string, delta int64) Op   { return Op{Kind: OpIncr, Key: []byte(key), Delta: delta} }
func expireIn(key string, ttl int64) Op { return Op{Kind: OpExpire, Key: []byte(key), TTL: ttl} }
func scanAll() Op                       { return Op{Kind: OpScan} }
func appendTo(key, value string) Op {
	return Op{Kind: OpAppend, Key: []byte(key), Value: []byte(value)}
}

// plain returns a write without a session number.
func plain(shard shardmap.ShardID, ops ...Op) *Write { return &Write{Shard: shard, Ops: ops} }

// numbered returns a write with a session number.
func numbered(shard shardmap.ShardID, id SessionID, seq, lowest uint64, ops ...Op) *Write {
	return &Write{Shard: shard, Session: Session{ID: id, Seq: seq, Lowest: lowest}, Ops: ops}
}
