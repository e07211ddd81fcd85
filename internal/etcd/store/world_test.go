package store

import (
	"encoding/binary"
	"math/rand/v2"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/redis/commands"
)

const testName = "test"

// world simulates a Raft group. It stores records and runs commands in batches, as a leader does. Here a command is
// usually an Op. A batch is a series of commands whose changes are stored together.
type world struct {
	t             testing.TB
	records       map[string]keyspace.Stored
	now           int64
	leaderSinceMs int64
	random        *rand.Rand
	// fetched holds the names of the records that Load may return in this batch. Load reports any other record as not
	// loaded yet, and attempt then adds its name. If fetched is nil, Load returns all records at once.
	fetched map[string]bool
	// batch is nil between batches.
	batch *commands.Env
}

// newWorld returns a world with an empty virtual etcd.
func newWorld(t testing.TB, s Settings) *world {
	w := &world{t: t, records: make(map[string]keyspace.Stored), now: 1e12, random: rand.New(rand.NewPCG(1, 2))}
	must(w, Create, &Creation{Settings: s})
	return w
}

// Load implements keyspace.Source.
func (w *world) Load(name []byte) (keyspace.Stored, bool, error) {
	if w.fetched != nil && !w.fetched[string(name)] {
		return keyspace.Stored{}, false, nil
	}
	return w.records[string(name)], true, nil
}

func (w *world) env() *commands.Env {
	if w.batch == nil {
		w.batch = &commands.Env{Space: keyspace.New(w, w.now), Random: w.random, LeadsSince: w.leaderSinceMs}
		w.batch.Space.DrawIDs(w.random.Uint64)
	}
	return w.batch
}

// attempt reruns a command until it has loaded all records that it needs. The caller must
// then call keep to accept the command's changes, or Space.Undo to discard them.
func (w *world) attempt(runCommand func(*commands.Env)) {
	w.t.Helper()
	for {
		space := w.env().Space
		runCommand(w.batch)
		missing := space.Missing()
		if len(missing) == 0 {
			if space.Torn() {
				w.t.Fatal("the tree refers to a page that does not exist")
			}
			return
		}
		space.Undo()
		for _, name := range missing {
			w.fetched[string(name)] = true
		}
	}
}

// keep accepts the changes of a command, and reports whether there were any.
func (w *world) keep() bool {
	changes := w.batch.Space.Changes()
	w.batch.Space.Keep()
	return len(changes) > 0
}

// commit ends the batch.
func (w *world) commit() {
	if w.batch == nil {
		return
	}
	for _, c := range w.batch.Space.Net() {
		stored := w.records[string(c.Key)]
		switch stored.Version++; {
		case c.Deleted:
			delete(w.records, string(c.Key))
			continue
		case !c.Expiry:
			stored.Kind, stored.Body = c.Kind, c.Body
		}
		stored.Expires = c.Expires
		w.records[string(c.Key)] = stored
	}
	w.batch = nil
	clear(w.fetched)
}

// lostPages counts the leaked records, which a full scan of the index and the history does
// not reach.
func (w *world) lostPages() int {
	w.commit()
	space := keyspace.New(&world{records: w.records}, w.now)
	index, history := space.Key([]byte(Key(testName))).Tables().Maps()
	for _, table := range []keyspace.Table{index, history} {
		table.Each(nil, []byte{0xff}, func(_, _ []byte) bool { return true })
	}
	return len(w.records) - len(space.Reads())
}

// nextSweepAt returns the time of the next sweep, or 0 if none is needed.
func (w *world) nextSweepAt() int64 {
	w.commit()
	if r := w.records[Key(testName)]; r.Kind&keyspace.FlagTimed != 0 {
		return int64(binary.BigEndian.Uint64(r.Body[len(r.Body)-8:]))
	}
	return 0
}

// advance moves the clock forward, and runs the sweeps that are due.
func (w *world) advance(ms int64) {
	w.t.Helper()
	w.commit()
	w.now += ms
	for n := 0; w.nextSweepAt() != 0 && w.nextSweepAt() <= w.now; n++ {
		if n == 1000 {
			w.t.Fatal("sweeps do not end")
		}
		w.attempt(func(env *commands.Env) { Sweep(env, []byte(Key(testName))) })
		w.keep()
	}
}

// attemptOp is like attempt, for a single operation.
func attemptOp[Q, A any](w *world, op Op[Q, A], q *Q) (*A, error) {
	w.t.Helper()
	args, err := op.Args(testName, q)
	if err != nil {
		w.t.Fatal(err)
	}
	var r reply.Reply
	w.attempt(func(env *commands.Env) { r = Run(env, args) })
	return op.Response(r)
}

// do runs an operation in the current batch. It checks that a read or a failed operation
// changes nothing.
func do[Q, A any](w *world, op Op[Q, A], q *Q) (*A, error) {
	w.t.Helper()
	a, err := attemptOp(w, op, q)
	if w.keep() && (err != nil || op.IsRead()) {
		w.t.Fatalf("%s %v has changed records, and returned the error %v", op.name, q, err)
	}
	return a, err
}

func must[Q, A any](w *world, op Op[Q, A], q *Q) *A {
	w.t.Helper()
	a, err := do(w, op, q)
	if err != nil {
		w.t.Fatalf("%s: %v", op.name, err)
	}
	return a
}

func (w *world) put(key string, value []byte) {
	w.t.Helper()
	must(w, Put, &pb.PutRequest{Key: []byte(key), Value: value})
}

func (w *world) info() *Info { return must(w, Describe, new(Nothing)) }

// setForTest changes a variable for the duration of a test.
func setForTest(t testing.TB, variable *int, value int) {
	oldValue := *variable
	*variable = value
	t.Cleanup(func() { *variable = oldValue })
}

func putOp(q *pb.PutRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: q}}
}

func rangeOp(q *pb.RangeRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: q}}
}

func deleteOp(q *pb.DeleteRangeRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: q}}
}

func txnOp(q *pb.TxnRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: q}}
}

// txnOf returns a transaction without compares.
func txnOf(ops ...*pb.RequestOp) *pb.TxnRequest { return &pb.TxnRequest{Success: ops} }

// everything selects all keys if it is both the key and the end of a range. As the end alone, it means no upper bound.
var everything = []byte{0}
