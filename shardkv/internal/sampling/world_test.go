package sampling

import (
	"bytes"
	"context"
	"encoding/binary"
	"hash/fnv"
	"log/slog"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2/vfs"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/tally"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

const shardCount = 16

// world is a replica in Pebble, with the true size of each key.
type world struct {
	t       *testing.T
	store   *statestore.Store
	replica *statestore.Replica
	batch   *statestore.Batch
	index   raft.Index
	spaces  [shardCount][]byte
	// sizes is keyed by stored name.
	sizes map[string]int
	seed  uint64
}

// inWorld runs a test in virtual time. So only its budget of reads limits a sample, however slow the machine is.
func inWorld(t *testing.T, test func(*world)) {
	bubble.Test(t, func(t *testing.T) {
		w := &world{t: t, sizes: make(map[string]int)}
		var err error
		w.store, err = statestore.Open(statestore.Options{Dir: "state", FS: vfs.NewMem(), Logger: slog.New(slog.DiscardHandler),
			OnFatal: func(err error) { t.Error(err) }})
		w.must(err)
		defer func() { w.must(w.store.Close()) }()
		w.must(w.store.ForNode.Prepare(protocol.Serving))
		w.replica = w.store.Replica(raft.ReplicaKey{Group: 2, Replica: 1})
		w.giveBirth()
		test(w)
	})
}

// giveBirth creates the shards. Each has had a value with pages.
func (w *world) giveBirth() {
	birth := &machine.Birth{Generation: 1}
	commands := []machine.Command{&machine.RaiseLevel{Level: protocol.Serving}, birth}
	for shard := range shardmap.ShardID(shardCount) {
		birth.Shards = append(birth.Shards, shard)
		put := machine.Op{Kind: machine.OpPut, Key: []byte("first"), Type: byte(keyspace.FlagLarge), Value: make([]byte, 10)}
		commands = append(commands, &machine.Write{Shard: shard, Ops: []machine.Op{put, {Kind: machine.OpDelete, Key: put.Key}}})
	}
	entry := machine.Entry{Index: 1, Term: 1, Stamp: 1000}
	for _, c := range commands {
		entry.Commands = append(entry.Commands, machine.EncodeCommand(c))
	}
	m := machine.New(2)
	_, err := m.Reload(w.replica)
	w.must(err)
	w.batch = w.replica.NewBatch()
	w.must(m.Apply(w.batch, entry, nil))
	m.Finish(w.batch)
	w.commit()
	view, err := w.replica.View()
	w.must(err)
	defer view.Close()
	w.must(machine.EachShard(view, func(shard shardmap.ShardID, r machine.ShardRecord) {
		if w.spaces[shard] = machine.AppendValueKey(nil, shard, r.Incarnation, nil); !r.HasHadPages {
			w.t.Fatalf("shard %d has had no pages", shard)
		}
	}))
}

func (w *world) must(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

// commit also waits for the store's background work. Otherwise its files, and so the parts that a seed draws, would differ
// between runs.
func (w *world) commit() {
	if w.batch != nil {
		w.index++
		w.batch.SetApplied(w.index, 1, raft.Membership{})
		w.must(w.batch.Commit())
		w.batch = nil
	}
	synctest.Wait()
}

func (w *world) flush() {
	w.commit()
	w.must(w.store.Flush())
	synctest.Wait()
}

// shardOf returns the shard of a stored name. As with hash tags, a brace ends what decides.
func shardOf(name []byte) int {
	tag, _, _ := bytes.Cut(keyname.Owner(name), []byte("}"))
	h := fnv.New32()
	h.Write(tag)
	return int(h.Sum32() >> 8 % shardCount)
}

// batchesPerFlush makes the tests flush before the write buffer is full. The buffer's limit differs between processes, so
// flushes of its own would give other files in each run.
const batchesPerFlush = 6

// write stores a record, or deletes it if the body is nil.
func (w *world) write(name []byte, kind keyspace.Kind, body []byte) {
	if w.batch == nil {
		w.batch = w.replica.NewBatch()
	}
	storeKey := append(bytes.Clone(w.spaces[shardOf(name)]), name...)
	if body == nil {
		w.batch.Delete(storeKey)
	} else {
		w.batch.SetJoined(storeKey, append(binary.BigEndian.AppendUint64(nil, 1|uint64(kind)<<56), make([]byte, 8)...), body)
	}
	switch {
	case w.batch.Bytes() <= 1<<20:
	case w.index%batchesPerFlush == 0:
		w.flush()
	default:
		w.commit()
	}
}

// set stores a string of zeros, which compresses very well.
func (w *world) set(db int, name string, size int) {
	stored := keyname.InDatabase(db, []byte(name))
	w.write(stored, keyspace.KindString, make([]byte, size))
	w.sizes[string(stored)] = len(name) + size
}

// delete deletes the record of a key, and leaves its pages.
func (w *world) delete(db int, name string) {
	stored := keyname.InDatabase(db, []byte(name))
	w.write(stored, 0, nil)
	delete(w.sizes, string(stored))
}

type emptySource struct{}

func (emptySource) Load([]byte) (keyspace.Stored, bool, error) { return keyspace.Stored{}, true, nil }

// build stores what a function makes of a new key.
func (w *world) build(db int, name string, fill func(*keyspace.Space, *keyspace.Key)) {
	space := keyspace.New(emptySource{}, 1000 /* now */)
	space.LiftLimits()
	space.DrawIDs(func() uint64 { return 7 })
	k := space.KeyIn(db, []byte(name))
	fill(space, k)
	changes, _ := space.Take()
	w.sizes[string(keyname.InDatabase(db, []byte(name)))] = len(name) + k.Size()
	for _, c := range changes {
		w.write(c.Key, c.Kind, c.Body)
		if len(changes) == 1 && len(c.Body) > readValueBytesMax { // Such a record counts as a whole, because it is not read.
			w.sizes[string(c.Key)] = len(name) + len(c.Body)
		}
	}
}

func (w *world) list(db int, name string, elements, elementBytes int) {
	w.build(db, name, func(_ *keyspace.Space, k *keyspace.Key) {
		for i := range elements {
			k.List().Insert(i, make([]byte, elementBytes))
		}
	})
}

func (w *world) etcd(name string, keys int) {
	w.build(0, keyname.EtcdPrefix+name+"}", func(_ *keyspace.Space, k *keyspace.Key) {
		k.Tables().SetHead([]byte("head"), 0 /* sweepTime */)
		index, _ := k.Tables().Maps()
		for i := range keys {
			index.Put(binary.BigEndian.AppendUint32(nil, uint32(i)), make([]byte, 100))
		}
	})
}

// request returns a request for all shards.
func request(q *flotillav1.GetUsageRequest) *flotillav1.SampleUsageRequest {
	asked := &flotillav1.UsageShards{Group: 2}
	for shard := range uint32(shardCount) {
		asked.Shards = append(asked.Shards, shard)
	}
	return &flotillav1.SampleUsageRequest{Query: q, Groups: []*flotillav1.UsageShards{asked}, PrefixesMax: 1000}
}

// sample answers a request, each time with other random numbers.
func (w *world) sample(ctx context.Context, r *flotillav1.SampleUsageRequest, cost int) *flotillav1.UsageSample {
	w.commit()
	w.seed++
	open := func(raft.GroupID) (*statestore.View, error) { return w.replica.ScanView() }
	return Sample(ctx, Options{Open: open, Cost: cost, Random: rand.New(rand.NewPCG(w.seed, 0))}, r)
}

func (w *world) report(r *flotillav1.SampleUsageRequest, cost int) *flotillav1.UsageReport {
	w.t.Helper()
	sample := w.sample(w.t.Context(), r, cost)
	if problem := sample.Groups[0].Problem; problem != "" {
		w.t.Fatal(problem)
	}
	t := tally.New(r.Query.GetLimit())
	t.Merge(tally.Decode(sample))
	return t.Report(r.Query.GetPrefix())
}

// truth returns the keys and bytes with a prefix in a database. Virtual etcds count only if the prefix is theirs.
func (w *world) truth(db int, prefix string) (keys, size uint64) {
	for stored, bytes := range w.sizes {
		keyDB, name := keyname.Split([]byte(stored))
		isEtcd := strings.HasPrefix(stored, keyname.EtcdPrefix)
		if keyDB == db && strings.HasPrefix(string(name), prefix) && isEtcd == strings.HasPrefix(prefix, keyname.EtcdPrefix) {
			keys++
			size += uint64(bytes)
		}
	}
	return keys, size
}

// prefixOf returns the prefix of the keys of a row.
func prefixOf(row *flotillav1.UsageRow) string {
	if row.Etcd != "" {
		return keyname.EtcdPrefix + row.Etcd + "}"
	}
	return string(row.Prefix)
}
