package owners

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/ownership"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/raft"
)

const ttlMs = 10_000

// world is a cluster in a map, with one owner. The first byte of a key is its group.
type world struct {
	t      *testing.T
	id     ownership.ID
	reaper *Reaper
	// beforeRun is called with the operation of each command of the reaper, if it is not nil.
	beforeRun func(ownership.Op)

	// mu guards the fields below.
	mu      sync.Mutex
	now     int64
	records map[string]keyspace.Stored
	// downGroup fails all requests, which failedRequests counts.
	downGroup      raft.GroupID
	failedRequests int
}

func groupOf(key []byte) raft.GroupID { return raft.GroupID(key[0]) }

func newWorld(t *testing.T) *world {
	w := &world{t: t, id: ownership.NewID([ownership.RandomBytes]byte{1}), now: 1e12, records: make(map[string]keyspace.Stored)}
	w.reaper = w.newReaper(w.send)
	w.id = w.open(w.id)
	return w
}

// newReaper returns a reaper whose OnDue returns when the sweep has ended.
func (w *world) newReaper(send func(*flotillav1.Request, func(*flotillav1.Response, error))) *Reaper {
	return NewReaper(w.t.Context(), Node{Send: send, GroupOf: groupOf, Go: func(task func()) bool { task(); return true }})
}

// open returns the whole ID, or "" if the owner was not created.
func (w *world) open(id ownership.ID) ownership.ID {
	return ownership.ID(w.runArgs("", ownership.Command{Op: ownership.Open, ID: id, Operands: [][]byte{fmt.Append(nil, ttlMs)}}.Args()).Data)
}

// Load implements keyspace.Source.
func (w *world) Load(name []byte) (keyspace.Stored, bool, error) {
	if s := w.records[string(name)]; s.Expires == 0 || s.Expires > w.now {
		return s, true, nil
	}
	return keyspace.Stored{}, true, nil
}

func (w *world) runArgs(user string, args [][]byte) reply.Reply {
	w.mu.Lock()
	defer w.mu.Unlock()
	space := keyspace.New(w, w.now)
	r := Run(space, user, args)
	for _, c := range space.Changes() {
		w.records[string(c.Key)] = keyspace.Stored{Version: 1, Expires: c.Expires, Kind: c.Kind, Body: c.Body}
		if c.Deleted {
			delete(w.records, string(c.Key))
		}
	}
	return r
}

func (w *world) run(op ownership.Op, operands ...[]byte) reply.Reply {
	return w.runArgs("", ownership.Command{Op: op, ID: w.id, Operands: operands}.Args())
}

func (w *world) put(key string) {
	operand, _ := (&flotillav1.Put{Key: []byte(key)}).MarshalVT()
	if r := w.run(ownership.Put, operand); r.Kind != reply.KindBulk {
		w.t.Errorf("the put of %s returned %+v", key, r)
	}
}

func (w *world) send(q *flotillav1.Request, done func(*flotillav1.Response, error)) {
	response := new(flotillav1.Response)
	if run := q.Ops[0].GetRun(); run != nil {
		if w.isDown(run.Others[0]) {
			done(nil, errors.New("no quorum"))
			return
		}
		if w.beforeRun != nil {
			w.beforeRun(ownership.Op(run.Args[1]))
		}
		r := w.runArgs("", run.Args)
		done(&flotillav1.Response{Results: []*flotillav1.Result{{Value: r.Append(nil)}}}, nil)
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, op := range q.Ops {
		response.Results = append(response.Results, &flotillav1.Result{ExpireAtMs: w.records[string(op.GetGet().Key)].Expires})
	}
	done(response, nil)
}

func (w *world) isDown(key []byte) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if groupOf(key) == w.downGroup {
		w.failedRequests++
	}
	return groupOf(key) == w.downGroup
}

// key list returns the key list's length and its sweep time. Both are 0 if it is gone.
func (w *world) keyList() (entries int, sweepTime int64) {
	r, _ := ownerRecords{id: w.id, space: keyspace.New(w, w.now)}.keyList()
	return r.entries.Len(), r.tables.SweepTime()
}

func (w *world) keyCount() (n int) {
	for name := range w.records {
		if !keyname.IsHidden([]byte(name)) {
			n++
		}
	}
	return n
}

// TestAGroupThatIsDownDelaysOnlyItsKeys uses long names, so that the key list takes several calls of List.
func TestAGroupThatIsDownDelaysOnlyItsKeys(t *testing.T) {
	const keysPerGroup = 300
	w := newWorld(t)
	for i := range 3 * keysPerGroup {
		w.put(fmt.Sprint(string(rune('a'+i%3)), i, strings.Repeat("k", 1000)))
	}
	w.now += ttlMs - 1
	if w.reaper.OnDue(w.id); w.keyCount() != 3*keysPerGroup {
		t.Fatal("keys were removed before the lease expired")
	}
	w.now++
	w.downGroup = 'a'
	w.reaper.OnDue(w.id)
	if entries, sweepTime := w.keyList(); w.keyCount() != keysPerGroup || entries != keysPerGroup || sweepTime != w.now || w.failedRequests != 1 {
		t.Errorf("after %d failed requests there are %d keys and %d entries, and the next sweep is in %d ms; want 1, %d, %[5]d and 0",
			w.failedRequests, w.keyCount(), entries, sweepTime-w.now, keysPerGroup)
	}
	w.downGroup = 0
	w.reaper.OnDue(w.id)
	if _, exists := w.records[string(w.id.KeyList())]; exists || w.keyCount() != 0 {
		t.Errorf("%d keys are left, and the key list exists: %v", w.keyCount(), exists)
	}
}

func TestAKeyListForgetsDeletedKeys(t *testing.T) {
	w := newWorld(t)
	w.put("kept")
	prunings := 0
	w.beforeRun = func(op ownership.Op) {
		if op == ownership.Forget {
			// The reaper has found this key absent, and the owner writes it again.
			w.put(fmt.Sprint("job", pruneSlack*prunings+100))
			prunings++
		}
	}
	for i := range 3*pruneSlack + 50 {
		key := fmt.Sprint("job", i)
		w.put(key)
		delete(w.records, key)
		entries, sweepTime := w.keyList()
		if entries > pruneSlack+10 {
			t.Fatalf("the key list has %d entries for %d keys", entries, w.keyCount())
		}
		if sweepTime <= w.now {
			w.reaper.OnDue(w.id)
		}
	}
	if prunings != 3 || w.keyCount() != 4 {
		t.Fatalf("%d prunings have left %d keys, want 3 and 4", prunings, w.keyCount())
	}
	w.beforeRun = nil
	w.run(ownership.End)
	if w.reaper.OnDue(w.id); w.keyCount() != 0 {
		t.Errorf("%d keys have outlived their owner", w.keyCount())
	}
}

func TestAReportDuringASweepIsNotLost(t *testing.T) {
	w := newWorld(t)
	for i := range pruneSlack {
		w.put(fmt.Sprint("key", i))
	}
	w.beforeRun = func(op ownership.Op) {
		// The key list is being pruned.
		if op == ownership.List {
			w.beforeRun = nil
			w.run(ownership.End)
			w.reaper.OnDue(w.id)
		}
	}
	if w.reaper.OnDue(w.id); w.keyCount() != 0 || len(w.reaper.isDueAgain) != 0 {
		t.Errorf("%d keys are left, and the reaper remembers %d owners", w.keyCount(), len(w.reaper.isDueAgain))
	}
}

func TestBadCommandsChangeNothing(t *testing.T) {
	w := newWorld(t)
	w.put("key")
	command := func(op ownership.Op, operands ...[]byte) [][]byte {
		return ownership.Command{Op: op, ID: w.id, Operands: operands}.Args()
	}
	put := func(p *flotillav1.Put) [][]byte {
		operand, _ := p.MarshalVT()
		return command(ownership.Put, operand)
	}
	before := fmt.Sprint(w.records)
	for i, args := range [][][]byte{
		command("other"), command(ownership.End)[:2], command(ownership.End, nil), command(ownership.Put),
		ownership.Command{Op: ownership.End, ID: "{short}"}.Args(),
		command(ownership.Open, []byte("0")), command(ownership.Open, []byte("9223372036854775807")),
		command(ownership.Put, []byte{0xff}), put(&flotillav1.Put{Key: w.id.Lease()}),
		put(&flotillav1.Put{Key: []byte("k"), TtlMs: 1}), put(&flotillav1.Put{Key: []byte("k"), Condition: 9}),
		command(ownership.Sweep), command(ownership.List, nil), command(ownership.Remove, []byte("key")), command(ownership.Forget),
	} {
		if r := w.runArgs("user", args); !r.IsError() || fmt.Sprint(w.records) != before {
			t.Errorf("command %d returned %+v, want an error and no change", i, r)
		}
	}
}

// Two owners with the same number would have the same marks, and could delete each other's keys.
func TestANumberIsReservedUntilTheLastKeyIsGone(t *testing.T) {
	w := newWorld(t)
	w.put("key")
	w.now += ttlMs
	twin := ownership.NewID([ownership.RandomBytes]byte{0: 1, ownership.RandomBytes - 1: 1})
	if w.open(w.id) != "" || w.open(twin) != "" {
		t.Error("an owner got the number of one that still has keys")
	}
	w.runArgs("", ownership.Command{Op: ownership.End, ID: twin}.Args())
	if w.open(twin) != "" {
		t.Error("the end of an owner that does not exist has freed the number")
	}
	if w.reaper.OnDue(w.id); w.open(twin) == "" {
		t.Error("the number is not free after the last key")
	}
}

func TestAPutNeedsTheLease(t *testing.T) {
	w := newWorld(t)
	w.put("early")
	// The key list outlasts the lease.
	w.now += ttlMs
	operand, _ := (&flotillav1.Put{Key: []byte("late")}).MarshalVT()
	if r := w.run(ownership.Put, operand); !r.IsNull() || w.keyCount() != 1 {
		t.Errorf("a put after the end returned %+v, and there are %d keys; want null and 1", r, w.keyCount())
	}
}

func TestOnlyKeysWithTheOwnersMarkAreRemoved(t *testing.T) {
	w := newWorld(t)
	expiries := map[string]int64{
		"persisted": 0,
		"expiring":  w.now + 2*ttlMs,
		"taken":     (w.id.Number() + 1).Mark([]byte("taken")),
		"copied":    w.id.Number().Mark([]byte("owned")),
	}
	w.put("owned")
	for key, expiry := range expiries {
		w.put(key)
		w.records[key] = keyspace.Stored{Version: 1, Expires: expiry}
	}
	w.now += ttlMs
	w.reaper.OnDue(w.id)
	if _, exists := w.records["owned"]; exists || w.keyCount() != len(expiries) {
		t.Errorf("%d keys are left, want %d; the owned key exists: %v", w.keyCount(), len(expiries), exists)
	}
}

// TestARemovalContinuesAtANewLeader lets the leader fail before each of its requests in turn. The new one has only the
// records, and hears of the key list only while it is due.
func TestARemovalContinuesAtANewLeader(t *testing.T) {
	for requests, hasFailed := 0, true; hasFailed; requests++ {
		w := newWorld(t)
		for i := range 300 {
			w.put(fmt.Sprint("a", i, strings.Repeat("k", 1000)))
		}
		w.now += ttlMs
		hasFailed = false
		requestsLeft := requests
		w.newReaper(func(q *flotillav1.Request, done func(*flotillav1.Response, error)) {
			if requestsLeft == 0 {
				hasFailed = true
				done(nil, errors.New("the node has failed"))
				return
			}
			requestsLeft--
			w.send(q, done)
		}).OnDue(w.id)
		if _, sweepTime := w.keyList(); sweepTime != 0 && sweepTime <= w.now {
			w.reaper.OnDue(w.id)
		}
		if w.keyCount() != 0 {
			t.Fatalf("%d keys are left after a leader has failed at request %d", w.keyCount(), requests)
		}
	}
}
