package shardkv

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/batches"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// otherGroups fakes the keys of the other groups, as the node's client sees them.
type otherGroups struct {
	// mu guards the fields below.
	mu      sync.Mutex
	values  map[string]*flotillav1.Result
	version uint64
	fetches int
	commits int
	running sync.WaitGroup
	// hasHigherGroup is true if shard 3 belongs to a group with a higher ID than the group under test.
	hasHigherGroup atomic.Bool
	// intercept is optional. If it returns a response or an error, that ends the request.
	intercept func(*flotillav1.Request) (*flotillav1.Response, error)
}

// send responds to a batch's read or transaction after 1 ms.
func (o *otherGroups) send(q *flotillav1.Request, done func(*flotillav1.Response, error)) {
	if o.intercept != nil {
		if r, err := o.intercept(q); r != nil || err != nil {
			done(r, err)
			return
		}
	}
	o.running.Go(func() {
		time.Sleep(time.Millisecond)
		done(o.answer(q), nil)
	})
}

func (o *otherGroups) answer(q *flotillav1.Request) *flotillav1.Response {
	o.mu.Lock()
	defer o.mu.Unlock()
	if q.GetTxn().GetStep() == flotillav1.Txn_LIFT {
		return new(flotillav1.Response)
	}
	if len(q.Compares) == 0 {
		o.fetches++
	} else {
		o.commits++
		if slices.ContainsFunc(q.Compares, o.failsCompare) {
			return &flotillav1.Response{}
		}
	}
	r := &flotillav1.Response{Compared: true}
	for _, op := range q.Ops {
		if put := op.GetPut(); put != nil {
			o.put(string(put.Key), string(put.Value))
		}
		result := o.values[string(op.GetGet().GetKey())]
		if result == nil {
			result = &flotillav1.Result{Status: flotillav1.Result_ABSENT}
		}
		r.Results = append(r.Results, result)
	}
	return r
}

func (o *otherGroups) put(key, value string) {
	o.version++
	o.values[key] = &flotillav1.Result{Version: o.version, Value: []byte(value)}
}

func (o *otherGroups) failsCompare(c *flotillav1.Compare) bool {
	stored := o.values[string(c.Key)]
	switch c.Target {
	case flotillav1.Compare_VERSION:
		return stored.GetVersion() != c.Version
	case flotillav1.Compare_CONTENT:
		return stored == nil || !bytes.Equal(c.Value, machine.ContentIs(c.Key, machine.Record{Value: stored.Value}).Value)
	}
	return stored == nil
}

// newCrossGroupServer returns a server whose group has shards 0 and 1, and a fake for the groups that have the other
// shards.
func newCrossGroupServer(t *testing.T) (*testServer, *otherGroups) {
	others := &otherGroups{values: make(map[string]*flotillav1.Result)}
	b := newTestServer(t, testGroup, nil, func(o *Options) {
		o.Send = others.send
		o.Owner = func(shard shardmap.ShardID) raft.GroupID {
			if shard == 3 && others.hasHigherGroup.Load() {
				return testGroup + 1
			}
			return testGroup - raft.GroupID(shard/2)
		}
	})
	b.assignShards(0, 1)
	return b, others
}

// evalRequest returns a request to run a script. KEYS[1] is a key of the group under test, and the given keys follow it.
func evalRequest(code string, keys ...string) *flotillav1.Request {
	run := &flotillav1.Run{Keys: []uint32{3}}
	args := append([]string{"eval", code, fmt.Sprint(1 + len(keys)), keyIn(0)}, keys...)
	for i, arg := range args {
		run.Args = append(run.Args, []byte(arg))
		if i > 3 {
			run.Keys = append(run.Keys, uint32(i))
		}
	}
	return newRequest(&flotillav1.Op{Op: &flotillav1.Op_Run{Run: run}})
}

// eval runs a script and returns its integer reply.
func (b *testServer) eval(code string, keys ...string) int64 {
	r := b.wantCode(b.do(evalRequest(code, keys...)), flotillav1.Code_OK)
	got, err := reply.Decode(r.Results[0].Value)
	if err != nil || got.IsError() {
		b.Errorf("the script replied %q, %v", got.Text, err)
	}
	return got.N
}

// TestWorkersThatShareAQueue runs scripts that use keys of other groups. The names of these keys depend on what earlier
// scripts did, and half of the jobs refer to another key. The scripts must still share batches.
func TestWorkersThatShareAQueue(t *testing.T) {
	const takeJob = `
		local n = redis.call('INCR', KEYS[2])
		local job = '{' .. KEYS[2] .. '}' .. n
		local parent = redis.call('GET', job)
		if parent then redis.call('GET', parent) end
		redis.call('SET', job, 'done')
		return n`
	bubble.Test(t, func(t *testing.T) {
		b, others := newCrossGroupServer(t)
		defer others.running.Wait()
		defer b.server.Close()
		for n := 11; n <= 20; n++ {
			others.put(fmt.Sprintf("{%s}%d", keyIn(2), n), fmt.Sprintf("{%s}parent%d", keyIn(2), n))
		}
		var workers sync.WaitGroup
		numbers := make([]int64, 20)
		for i := range numbers {
			workers.Go(func() { numbers[i] = b.eval(takeJob, keyIn(2)) })
		}
		workers.Wait()
		slices.Sort(numbers)
		for i, n := range numbers {
			if n != int64(i+1) {
				t.Fatalf("the scripts returned %v, want each number from 1 to 20 once", numbers)
			}
		}
		if others.fetches > 5 || others.commits > 2 {
			t.Errorf("%d scripts needed %d reads of other groups and %d transactions, want at most 5 and 2", len(numbers), others.fetches, others.commits)
		}
	})
}

// TestKeysFoundInData runs a script that finds the names of thousands of keys in a value. It must fetch them from the
// other groups in a few large reads.
func TestKeysFoundInData(t *testing.T) {
	const drainJobs = `
		local deleted = 0
		for job in redis.call('GET', KEYS[2]):gmatch('%d+') do
			deleted = deleted + redis.call('DEL', '{' .. KEYS[2] .. '}' .. job)
			redis.call('SET', KEYS[1], job)
		end
		return deleted`
	bubble.Test(t, func(t *testing.T) {
		b, others := newCrossGroupServer(t)
		defer others.running.Wait()
		defer b.server.Close()
		var jobs strings.Builder
		for n := range 8_000 {
			fmt.Fprint(&jobs, n, " ")
			others.put(fmt.Sprintf("{%s}%d", keyIn(2), n), "job")
		}
		others.put(keyIn(2), jobs.String())
		if n := b.eval(drainJobs, keyIn(2)); n != 8_000 {
			t.Errorf("the script deleted %d keys, want 8000", n)
		}
		if others.fetches > 12 || others.commits != 1 {
			t.Errorf("the script needed %d reads of other groups and %d transactions, want at most 12 reads and 1 transaction", others.fetches, others.commits)
		}
	})
}

// TestScriptsThatRunLong checks that a script may exceed the request's timeout if the request has a grace period.
func TestScriptsThatRunLong(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b, _ := newCrossGroupServer(t)
		defer b.server.Close()
		for _, test := range []struct {
			grace      time.Duration
			isReadOnly bool
			want       flotillav1.Code
		}{
			{want: flotillav1.Code_UNKNOWN},
			{grace: 10 * time.Second, want: flotillav1.Code_OK},
			{isReadOnly: true, want: flotillav1.Code_UNAVAILABLE},
			{grace: 10 * time.Second, isReadOnly: true, want: flotillav1.Code_OK},
		} {
			// Occupy all script slots, so that the script has to wait.
			for range batches.ConcurrentScriptsMax {
				b.server.interpreter.ScriptSlots <- struct{}{}
			}
			time.AfterFunc(5*time.Second, func() {
				for range batches.ConcurrentScriptsMax {
					<-b.server.interpreter.ScriptSlots
				}
			})
			q := evalRequest("return redis.call('EXISTS', KEYS[1])")
			q.TimeoutMs = 1_000
			q.GraceMs = uint32(test.grace.Milliseconds())
			if run := q.Ops[0].GetRun(); test.isReadOnly {
				run.Args[0] = []byte("eval_ro")
				run.Reads = true
			}
			b.wantCode(b.do(q), test.want)
			time.Sleep(10 * time.Second)
		}
	})
}

// TestOneLargeScript checks that a script that reads too much is refused, and that its remaining values are not
// fetched. The other scripts of its batch must succeed.
func TestOneLargeScript(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b, others := newCrossGroupServer(t)
		defer others.running.Wait()
		defer b.server.Close()
		value := &flotillav1.Result{Version: 1, Value: make([]byte, 1<<20)}
		var keys []string
		for n := range 20 * fetchKeysMax {
			key := fmt.Sprintf("{%s}%d", keyIn(2), n)
			keys = append(keys, key)
			others.values[key] = value
		}
		// Occupy all script slots, so that the first script waits until the others have arrived.
		for range batches.ConcurrentScriptsMax {
			b.server.interpreter.ScriptSlots <- struct{}{}
		}
		var scripts sync.WaitGroup
		scripts.Go(func() { b.eval("return redis.call('INCR', KEYS[1])") })
		synctest.Wait()
		scripts.Go(func() {
			b.wantCode(b.do(evalRequest("return redis.call('INCR', KEYS[1])", keys...)), flotillav1.Code_INVALID)
		})
		scripts.Go(func() { b.eval("return redis.call('INCR', KEYS[1])") })
		synctest.Wait()
		for range batches.ConcurrentScriptsMax {
			<-b.server.interpreter.ScriptSlots
		}
		scripts.Wait()
		if others.fetches > 10 {
			t.Errorf("there were %d reads of other groups, want at most 10", others.fetches)
		}
	})
}

// TestLargeBatches checks that a batch ends after the program that exceeds its size limit, so that the work of that
// program is not wasted.
func TestLargeBatches(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b, _ := newCrossGroupServer(t)
		defer b.server.Close()
		b.server.host.Load().pieceBytes = limits.EntryBytesMax // So each batch is one entry.
		entriesBefore := b.host.committedEntries()
		// Occupy all script slots, so that the first program waits until the others have arrived.
		for range batches.ConcurrentScriptsMax {
			b.server.interpreter.ScriptSlots <- struct{}{}
		}
		var programs sync.WaitGroup
		for range 5 {
			programs.Go(func() { b.eval("redis.call('SET', KEYS[1], string.rep('x', 4000000)) return 1") })
		}
		synctest.Wait()
		for range batches.ConcurrentScriptsMax {
			<-b.server.interpreter.ScriptSlots
		}
		programs.Wait()
		if batchCount := b.host.committedEntries() - entriesBefore; batchCount != 3 {
			t.Errorf("there were %d batches, want 3: one with the first program, and two with two programs each", batchCount)
		}
	})
}

// TestAScriptNeedNotFetchKeysThatThePreviousOneWrote checks that a script need not fetch keys of other groups that the
// previous script wrote. If another client writes such a key, one script fails and runs again, and later scripts fetch
// the key first.
func TestAScriptNeedNotFetchKeysThatThePreviousOneWrote(t *testing.T) {
	const countScript = "return redis.call('INCR', KEYS[2])"
	bubble.Test(t, func(t *testing.T) {
		b, others := newCrossGroupServer(t)
		defer others.running.Wait()
		defer b.server.Close()
		for _, step := range []struct {
			// otherWrite is the value that another client writes before the step.
			otherWrite string
			want       int64
			// fetches and commits are running totals.
			fetches, commits int
		}{
			{want: 1, fetches: 1, commits: 1},
			{want: 2, fetches: 1, commits: 2},
			{want: 3, fetches: 1, commits: 3},
			{otherWrite: "10", want: 11, fetches: 2, commits: 5},
			{otherWrite: "20", want: 21, fetches: 3, commits: 6},
			{want: 22, fetches: 4, commits: 7},
		} {
			if step.otherWrite != "" {
				others.put(keyIn(2), step.otherWrite)
			}
			n := b.eval(countScript, keyIn(2))
			if n != step.want || others.fetches != step.fetches || others.commits != step.commits {
				t.Errorf("the script returned %d after %d reads and %d transactions, want %+v", n, others.fetches, others.commits, step)
			}
		}
		time.Sleep(batches.ContentionPauseMs * time.Millisecond)
		b.eval(countScript, keyIn(2))
		if fetchesBefore := others.fetches; b.eval(countScript, keyIn(2)) != 24 || others.fetches != fetchesBefore {
			t.Error("the key is still fetched, although no other client has written it for a long time")
		}
		others.put(keyIn(2), "30")
		if n := b.eval("return tonumber(redis.call('GET', KEYS[2]))", keyIn(2)); n != 30 {
			t.Errorf("after another client has written 30, a script read %d, want 30", n)
		}
	})
}

// TestAHigherGroupIsTheHome checks that a group redirects a script that uses a key of a group with a higher ID, even if
// it has that key cached.
func TestAHigherGroupIsTheHome(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b, others := newCrossGroupServer(t)
		defer others.running.Wait()
		defer b.server.Close()
		b.eval("return redis.call('INCR', KEYS[2])", keyIn(3))
		others.hasHigherGroup.Store(true)
		code := fmt.Sprintf("redis.call('GET', '%s') return redis.call('INCR', KEYS[2])", keyIn(3))
		r := b.wantCode(b.do(evalRequest(code, keyIn(2))), flotillav1.Code_ELSEWHERE)
		if len(r.Parts) != 1 || r.Parts[0].Shard != 3 || others.commits != 1 {
			t.Errorf("the group returned %v after %d transactions, want a redirect to shard 3 after 1 transaction", r, others.commits)
		}
	})
}

// TestProgramsOnTheSameKeysHaveOneHome lets a group with a higher ID run a program (a script) on a key,
// which makes that group the program's home. Later programs on that key must be redirected to that group,
// unless all their keys are local.
func TestProgramsOnTheSameKeysHaveOneHome(t *testing.T) {
	const countScript = "return redis.call('INCR', KEYS[1])"
	bubble.Test(t, func(t *testing.T) {
		b, others := newCrossGroupServer(t)
		defer others.running.Wait()
		defer b.server.Close()
		others.hasHigherGroup.Store(true)
		number := func(shard uint64) *flotillav1.TxnNumber {
			return &flotillav1.TxnNumber{Shard: shard, ClientId: 1, BirthMs: time.Now().UnixMilli(), Seq: 1}
		}
		prepare := txnStepRequest(number(0), &flotillav1.Txn{Step: flotillav1.Txn_PREPARE, Home: number(3), Parts: []*flotillav1.TxnPart{txnPart(0, wirePut(keyIn(0), "1"))}, Runs: true})
		prepare.Group = uint64(b.id)
		b.wantCode(b.do(prepare), flotillav1.Code_OK)
		if r := b.wantCode(b.do(evalRequest(countScript, keyIn(2))), flotillav1.Code_ELSEWHERE); len(r.Parts) != 1 || r.Parts[0].Shard != 3 {
			t.Errorf("the script was sent to %v, want shard 3", r.Parts)
		}
		resolve := txnStepRequest(number(0), &flotillav1.Txn{Step: flotillav1.Txn_RESOLVE, Participant: number(0), Verdict: flotillav1.Txn_COMPARED})
		resolve.Session = nil
		resolve.Group = uint64(b.id)
		b.wantCode(b.do(resolve), flotillav1.Code_OK)
		if n := b.eval(countScript); n != 2 {
			t.Errorf("a script on one group counted %d, want 2", n)
		}
		time.Sleep(time.Minute)
		b.eval(countScript, keyIn(2))
	})
}
