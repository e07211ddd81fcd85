package history

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
)

// fakeStore is an in-memory store that is linearizable, except for the fault
// that it is given.
type fakeStore struct {
	fault fault
	// stop ends the recording.
	stop func()

	// mu guards the fields below.
	mu      sync.Mutex
	version uint64
	items   map[string]client.Item
	// previousItems holds each key's item from before its last write.
	previousItems map[string]client.Item
	opCounts      map[Kind]int
}

type fault int

const (
	faultNone fault = iota
	// faultUnknown gives some writes an unknown outcome, and applies half of
	// those. This is still linearizable.
	faultUnknown
	// faultRefused rejects some writes without applying them. This is still
	// linearizable.
	faultRefused
	// faultStaleRead makes some reads return the previous value.
	faultStaleRead
	// faultLostWrite acknowledges some writes without applying them.
	faultLostWrite
	// faultTwice applies some increments twice.
	faultTwice
	// faultGhost rejects some writes but applies them.
	faultGhost
	// faultVersion reuses some versions.
	faultVersion
	// faultDelete makes some deletes misreport whether the key existed.
	faultDelete
)

var errRefused = errors.New("refused")

// enter counts an operation, and stops the recording once there are enough. It
// takes the lock after a short pause, so that operations overlap. It reports
// whether this operation should be faulty.
func (c *fakeStore) enter(kind Kind) (faulty bool, leave func()) {
	pause := func() { time.Sleep(time.Duration(rand.IntN(50)) * time.Microsecond) }
	pause()
	c.mu.Lock()
	c.opCounts[kind]++
	// A concurrent operation can happen to explain one wrong response, so the
	// history needs several. Deletes are rare, and only every tenth one is
	// faulty.
	if c.opCounts[Get] >= 500 && (c.fault != faultDelete || c.opCounts[Delete] >= 200) {
		c.stop()
	}
	return c.opCounts[kind]%10 == 0, func() {
		c.mu.Unlock()
		pause()
	}
}

func (c *fakeStore) Get(_ context.Context, key string, _ ...client.ReadOption) (client.Item, error) {
	faulty, leave := c.enter(Get)
	defer leave()
	item, ok := c.items[key]
	if faulty && c.fault == faultStaleRead {
		item, ok = c.previousItems[key]
	}
	if !ok {
		return client.Item{}, client.ErrNotFound
	}
	return item, nil
}

// write carries out a write under the lock.
func (c *fakeStore) write(faulty bool, key string, value []byte) (client.PutResult, error) {
	apply, err := true, error(nil)
	if faulty {
		switch c.fault {
		case faultUnknown:
			apply, err = rand.IntN(2) == 0, &client.UnknownOutcomeError{Cause: context.DeadlineExceeded}
		case faultRefused:
			apply, err = false, errRefused
		case faultGhost:
			err = errRefused
		case faultLostWrite:
			apply = false
		}
	}
	if !faulty || c.fault != faultVersion {
		c.version++
	}
	if apply {
		if previous, ok := c.items[key]; ok {
			c.previousItems[key] = previous
		} else {
			delete(c.previousItems, key)
		}
		c.items[key] = client.Item{Value: value, Version: c.version}
	}
	return client.PutResult{Version: c.version}, err
}

func (c *fakeStore) Put(_ context.Context, key string, value []byte, _ ...client.PutOption) (client.PutResult, error) {
	faulty, leave := c.enter(Put)
	defer leave()
	return c.write(faulty, key, value)
}

func (c *fakeStore) Delete(_ context.Context, key string, _ ...client.DeleteOption) (client.DeleteResult, error) {
	faulty, leave := c.enter(Delete)
	defer leave()
	_, existed := c.items[key]
	if faulty && c.fault == faultDelete {
		existed = !existed
	}
	c.previousItems[key] = c.items[key]
	delete(c.items, key)
	return client.DeleteResult{Existed: existed}, nil
}

func (c *fakeStore) Incr(_ context.Context, key string, by int64) (int64, error) {
	faulty, leave := c.enter(Incr)
	defer leave()
	n, _ := strconv.ParseInt(string(c.items[key].Value), 10, 64)
	value := n + by
	if faulty && c.fault == faultTwice {
		c.write(false /* faulty */, key, decimal(value+by))
		return value, nil
	}
	_, err := c.write(faulty, key, decimal(value))
	return value, err
}

func (c *fakeStore) CompareAndSwap(_ context.Context, key string, old, value []byte, _ ...client.PutOption) (client.PutResult, error) {
	faulty, leave := c.enter(CAS)
	defer leave()
	if item, ok := c.items[key]; ok != (old != nil) || !bytes.Equal(item.Value, old) {
		return client.PutResult{}, &client.ConditionError{}
	}
	return c.write(faulty, key, value)
}

func recordWithFault(t *testing.T, f fault) *History {
	t.Helper()
	p := Plan{Clients: 6, Keys: 3, Duration: time.Hour, OpTimeout: time.Hour, Prefix: "k", Reads: []Route{Follower}}
	if err := p.Check(); err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	return Record(ctx, &fakeStore{fault: f, stop: stop, opCounts: make(map[Kind]int), items: make(map[string]client.Item), previousItems: make(map[string]client.Item)}, p)
}

func TestLinearizableHistoriesPass(t *testing.T) {
	for name, f := range map[string]fault{"sound": faultNone, "unknown": faultUnknown, "refused": faultRefused} {
		t.Run(name, func(t *testing.T) {
			h := recordWithFault(t, f)
			if f == faultUnknown && (h.UnknownCount() == 0 || h.Error == nil) {
				t.Fatal("no outcome is unknown")
			}
			if f == faultRefused && h.Failed == 0 {
				t.Fatal("nothing was refused")
			}
			if got := Check(h, time.Minute); got.Verdict != Linearizable {
				t.Fatalf("the verdict is %s, want linearizable; key %s:\n%v", got.Verdict, got.Key, got.Ops)
			}
		})
	}
}

func TestViolationsAreFoundAndShown(t *testing.T) {
	for name, f := range map[string]fault{
		"stale read": faultStaleRead, "lost write": faultLostWrite, "twice": faultTwice,
		"ghost": faultGhost, "version": faultVersion, "delete": faultDelete,
	} {
		t.Run(name, func(t *testing.T) {
			h := recordWithFault(t, f)
			got := Check(h, time.Minute)
			if got.Verdict != NotLinearizable {
				t.Fatalf("the verdict is %s after %d operations, want not linearizable", got.Verdict, len(h.Ops))
			}
			if check(got.Ops, time.Minute) == "Ok" {
				t.Fatal("the reported operations are linearizable")
			}
			lastIndex := len(got.Ops) - 1
			for i, op := range got.Ops {
				if op.End != NeverEnded && (got.Ops[lastIndex].End == NeverEnded || op.End > got.Ops[lastIndex].End) {
					lastIndex = i
				}
			}
			withoutLastResponse := append(append([]Op(nil), got.Ops[:lastIndex]...), got.Ops[lastIndex+1:]...)
			if got.Ops[lastIndex].Kind != Get {
				op := got.Ops[lastIndex]
				op.End = NeverEnded
				withoutLastResponse = append(withoutLastResponse, op)
			}
			if check(withoutLastResponse, time.Minute) != "Ok" {
				t.Fatalf("the history is already broken before its last operation: %v", got.Ops[lastIndex])
			}
			var page bytes.Buffer
			if err := got.Draw(&page, time.Minute); err != nil || !strings.Contains(page.String(), "<html") {
				t.Fatalf("Draw wrote %d bytes and returned %v, want an HTML page", page.Len(), err)
			}
		})
	}
}

func TestACheckThatTimesOutIsUndecided(t *testing.T) {
	if got := Check(recordWithFault(t, faultNone), time.Nanosecond); got.Verdict != Undecided {
		t.Fatalf("the verdict is %s, want undecided", got.Verdict)
	}
}

func TestAKeyIsReplacedBeforeItsHistoryIsTooLong(t *testing.T) {
	p := Plan{Clients: 1, Keys: 2, Duration: 1, OpTimeout: 1}
	r := newRecorder(nil, p)
	first := r.key(0)
	for range opsPerKeyMax - 1 {
		if got := r.key(0); got != first {
			t.Fatalf("the key changed to %s too early", got)
		}
	}
	if r.key(0) == first {
		t.Fatal("the key never changed")
	}
	second := r.key(1)
	for range unknownsPerKeyMax {
		r.countUnknown(1)
	}
	if r.key(1) == second {
		t.Fatalf("%d operations are open, and the key is still used", unknownsPerKeyMax)
	}
}

// TestHistoriesMixOperationsWithAndWithoutVersions checks that a history can mix operations that
// report versions with operations that do not.
func TestHistoriesMixOperationsWithAndWithoutVersions(t *testing.T) {
	write := Op{Key: "k", Kind: Put, Value: 1, Begin: 1, End: 2, Version: NoVersion}
	read := Op{Key: "k", Kind: Get, Present: true, Result: 1, Begin: 3, End: 4, Version: NoVersion}
	versioned := Op{Key: "k", Kind: Get, Present: true, Result: 1, Begin: 5, End: 6, Version: 9}
	other := Op{Key: "k", Kind: Get, Present: true, Result: 1, Begin: 7, End: 8, Version: 8}
	if got := Check(&History{Ops: []Op{write, read, versioned}}, time.Minute); got.Verdict != Linearizable {
		t.Errorf("with and without versions, the verdict is %s, want linearizable", got.Verdict)
	}
	if got := Check(&History{Ops: []Op{write, read, versioned, other}}, time.Minute); got.Verdict != NotLinearizable {
		t.Errorf("one write has two versions, but the verdict is %s", got.Verdict)
	}
}

// TestResponsesOfCallersAreChecked covers the parts of the model that only callers use. The key has the value 77 at
// first.
func TestResponsesOfCallersAreChecked(t *testing.T) {
	put := Op{Kind: Put, Value: 123}
	oldRead, newRead := Op{Kind: Get, Present: true, Result: 77}, Op{Kind: Get, Present: true, Result: 123}
	pipeline := func(errs []error, ops ...Op) []Op {
		markPairs(ops, errs, ClientsMax-1)
		return ops
	}
	answered := []error{nil, nil}
	openPut := put
	openPut.End = NeverEnded
	for name, c := range map[string]struct {
		ops  []Op
		want Verdict
	}{
		"a read sees the write before it":      {pipeline(answered, put, newRead), Linearizable},
		"a read misses the write before it":    {pipeline(answered, put, oldRead), NotLinearizable},
		"a read misses the write after it":     {pipeline(answered, oldRead, put), Linearizable},
		"a read sees the write after it":       {pipeline(answered, newRead, put), NotLinearizable},
		"a read misses an unknown write":       {pipeline([]error{client.ErrUnknownOutcome, nil}, openPut, oldRead), Linearizable},
		"a read misses another client's write": {[]Op{put, oldRead}, Linearizable},
		"the right length":                     {[]Op{{Kind: Length, Result: 2}}, Linearizable},
		"a wrong length":                       {[]Op{{Kind: Length, Result: 3}}, NotLinearizable},
		"the key exists":                       {[]Op{{Kind: Exists, Present: true}}, Linearizable},
		"the key is missed":                    {[]Op{{Kind: Exists}}, NotLinearizable},
		"a reply to another command":           {[]Op{{Kind: Put, Misfit: "unexpected null"}}, NotLinearizable},
	} {
		h := &History{Ops: []Op{{Kind: Put, Value: 77, Begin: 1, End: 2, Version: NoVersion}}}
		for _, op := range c.ops {
			op.Begin, op.End, op.Version = 3, max(op.End, 4), NoVersion
			h.Ops = append(h.Ops, op)
		}
		if got := Check(h, time.Minute); got.Verdict != c.want {
			t.Errorf("%s: the verdict is %s, want %s", name, got.Verdict, c.want)
		}
	}
}

func TestPlansAreChecked(t *testing.T) {
	good := Plan{Clients: 1, Keys: 1, Duration: 1, OpTimeout: 1}
	if err := good.Check(); err != nil {
		t.Fatal(err)
	}
	for name, invalidate := range map[string]func(*Plan){
		"clients":  func(p *Plan) { p.Clients = ClientsMax + 1 },
		"keys":     func(p *Plan) { p.Keys = 0 },
		"duration": func(p *Plan) { p.Duration = -1 },
		"timeout":  func(p *Plan) { p.OpTimeout = 0 },
		"pause":    func(p *Plan) { p.Pause = -1 },
	} {
		p := good
		invalidate(&p)
		if p.Check() == nil {
			t.Errorf("%s: no error", name)
		}
	}
}
