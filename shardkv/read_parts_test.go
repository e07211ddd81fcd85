package shardkv

import (
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// neighbour returns another key of shard 0.
func neighbour() string {
	key := keyIn(0) + "x"
	for shardmap.Shard([]byte(key), 4) != 0 {
		key += "x"
	}
	return key
}

func readParts(parts ...*flotillav1.TxnPart) *flotillav1.Request {
	return &flotillav1.Request{Id: 9, Shard: parts[len(parts)-1].Shard, Txn: &flotillav1.Txn{Step: flotillav1.Txn_READ, Parts: parts}}
}

// TestAReadIsCheckedAgain reads keys of two shards, causes an event, and then asks the group whether the keys may have
// changed.
func TestAReadIsCheckedAgain(t *testing.T) {
	existingKey, absentKey, key1 := keyIn(0), neighbour(), keyIn(1)
	deleteOp := func(key string) *flotillav1.Op {
		return &flotillav1.Op{Op: &flotillav1.Op_Delete{Delete: &flotillav1.Delete{Key: []byte(key)}}}
	}
	for _, c := range []struct {
		name    string
		event   func(w *pair)
		changed bool
	}{
		{"nothing", func(*pair) {}, false},
		{"another key is written", func(w *pair) { w.want(w.do(shardRequest(0, wirePut(unreadKey(), ""))), flotillav1.Code_OK) }, false},
		{"the key is written", func(w *pair) { w.do(shardRequest(0, wirePut(existingKey, "w"))) }, true},
		{"the key is deleted", func(w *pair) { w.do(shardRequest(0, deleteOp(existingKey))) }, true},
		{"the absent key is written and deleted", func(w *pair) { w.do(shardRequest(0, wirePut(absentKey, ""), deleteOp(absentKey))) }, true},
		{"all keys are cleared", func(w *pair) {
			w.do(shardRequest(0, &flotillav1.Op{Op: &flotillav1.Op_Clear{Clear: &flotillav1.Clear{}}}))
		}, true},
		{"a key expires", func(*pair) { time.Sleep(time.Minute) }, true},
		{"the replica forgets its history", func(w *pair) {
			w.do(shardRequest(0, wirePut(unreadKey(), "")))
			w.participant.host.replica.restart(w.T)
		}, true},
		{"a transaction has locked a key", func(w *pair) {
			prepare, _ := w.steps(partOf(0, wireGet(existingKey)), partOf(3, wireGet(keyIn(3))))
			w.want(w.do(prepare), flotillav1.Code_OK)
		}, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			inPair(t, func(t *testing.T, w *pair) {
				w.want(w.do(shardRequest(0, wirePut(existingKey, "v"))), flotillav1.Code_OK)
				w.want(w.do(shardRequest(1, &flotillav1.Op{Op: &flotillav1.Op_Put{Put: &flotillav1.Put{Key: []byte(key1), Value: []byte("short"), TtlMs: 30_000}}})), flotillav1.Code_OK)
				parts := []*flotillav1.TxnPart{partOf(0, wireGet(existingKey), wireGet(absentKey)), partOf(1, wireGet(key1))}
				first := w.want(w.do(readParts(parts...)), flotillav1.Code_OK)
				if len(first.Parts) != 2 || string(first.Parts[0].Results[0].Value) != "v" || first.Parts[0].Results[1].Existed || string(first.Parts[1].Results[0].Value) != "short" {
					t.Fatalf("read %v", first.Parts)
				}
				c.event(w)
				for i, p := range parts {
					p.Check, p.Since = true, first.Parts[i].Writes
				}
				recheck := w.want(w.do(readParts(parts...)), flotillav1.Code_OK)
				if changed := recheck.Parts[0].Changed || recheck.Parts[1].Changed; changed != c.changed {
					t.Errorf("changed: %v, want %v", changed, c.changed)
				}
			})
		})
	}
}

// unreadKey returns a key of shard 0 that the test does not read.
func unreadKey() string {
	key := neighbour() + "y"
	for shardmap.Shard([]byte(key), 4) != 0 {
		key += "y"
	}
	return key
}

// TestMovedNamesThePartThatIsNotServed checks that a MOVED response names the part whose shard the group does not
// serve. A part without keys must succeed even if its shard has locks.
func TestMovedNamesThePartThatIsNotServed(t *testing.T) {
	inPair(t, func(t *testing.T, w *pair) {
		prepare, _ := w.steps(partOf(0, wireGet(keyIn(0))), partOf(3, wireGet(keyIn(3))))
		w.want(w.do(prepare), flotillav1.Code_OK)
		w.want(w.do(readParts(partOf(0))), flotillav1.Code_OK)
		q := readParts(partOf(1, wireGet(keyIn(1))), partOf(2, wireGet(keyIn(2))))
		q.Group = uint64(rigGroup)
		if r := w.want(w.participant.do(q), flotillav1.Code_MOVED); len(r.Parts) != 1 || r.Parts[0].Shard != 2 {
			t.Errorf("got %v", r)
		}
		q = step(w.number(2), &flotillav1.Txn{Step: flotillav1.Txn_DECIDE, Verdict: flotillav1.Txn_COMPARED, Parts: []*flotillav1.TxnPart{partOf(1, wirePut(keyIn(1), "")), partOf(2, wirePut(keyIn(2), ""))}})
		q.Group = uint64(rigGroup)
		if r := w.want(w.participant.do(q), flotillav1.Code_MOVED); len(r.Parts) != 1 || r.Parts[0].Shard != 2 {
			t.Errorf("got %v", r)
		}
	})
}

// TestAFollowerThatFindsALock checks that a follower read waits until the follower has applied the end of the
// transaction. A nearby read is redirected to the leader instead.
func TestAFollowerThatFindsALock(t *testing.T) {
	inPair(t, func(t *testing.T, w *pair) {
		prepare, _ := w.steps(partOf(0, wirePut(keyIn(0), "new")), partOf(3, wireGet(keyIn(3))))
		w.want(w.do(prepare), flotillav1.Code_OK)
		w.participant.host.set(func() { w.participant.host.leader = 5 })
		read, several := shardRequest(0, wireGet(keyIn(0))), shardRequest(0, wireGet(keyIn(0)), wireGet(neighbour()))
		read.Follower, several.Follower = true, true
		oneKey, twoKeys := w.doAsync(read), w.doAsync(several)
		w.wantPending(oneKey, twoKeys)
		get := wireGet(keyIn(0))
		for _, q := range []*flotillav1.Request{shardRequest(0, get), readParts(partOf(0, get))} {
			q.Nearby = true
			if r := w.want(w.do(q), flotillav1.Code_NOT_LEADER); r.LeaderNode != 5 || !r.LeaderOnly {
				t.Errorf("a nearby read got %v", r)
			}
		}
		w.wantPending(oneKey, twoKeys)
		number := machine.TxnNumber{ID: machine.SessionID{Client: 1, Birth: w.birth}, Seq: prepare.Session.Seq}
		w.participant.host.commit(machine.EncodeCommand(&machine.Resolve{Number: number, Verdict: machine.VerdictCompared}))
		for _, answer := range []<-chan *flotillav1.Response{oneKey, twoKeys} {
			if r := w.want(<-answer, flotillav1.Code_OK); string(r.Results[0].Value) != "new" {
				t.Errorf("read %v", r)
			}
		}
	})
}

// TestAKeyThatIsAlwaysLocked checks that a read of one key ignores a lock that was taken after the read began.
// Otherwise a key that is locked all the time could never be read.
func TestAKeyThatIsAlwaysLocked(t *testing.T) {
	inPair(t, func(t *testing.T, w *pair) {
		w.want(w.do(shardRequest(0, wirePut(keyIn(0), "old"))), flotillav1.Code_OK)
		prepare, _ := w.steps(partOf(0, wirePut(keyIn(0), "new")), partOf(3, wireGet(keyIn(3))))
		w.want(w.do(prepare), flotillav1.Code_OK)
		s := w.participant.server
		lockIndex := w.participant.host.replica.index
		readFrom := func(index raft.Index, keys ...string) <-chan *flotillav1.Response {
			answer := make(chan *flotillav1.Response, 1)
			r := &read{call: &call{server: s, group: s.group(rigGroup),
				done: func(r *flotillav1.Response) { answer <- r }}, group: s.group(rigGroup), index: index, checksClock: true}
			r.call.Caller = r.call
			r.call.read = r
			r.hasAskedIndex = true
			for _, key := range keys {
				r.request.Ops = append(r.request.Ops, get(key))
			}
			r.queue()
			return answer
		}
		if r := w.want(<-readFrom(lockIndex-1, keyIn(0)), flotillav1.Code_OK); string(r.Results[0].Value) != "old" {
			t.Errorf("read %v", r)
		}
		afterLock, several := readFrom(lockIndex, keyIn(0)), readFrom(lockIndex-1, keyIn(0), neighbour())
		w.wantPending(afterLock, several)
		w.want(w.do(w.resolve(prepare, flotillav1.Txn_COMPARED)), flotillav1.Code_OK)
		for _, answer := range []<-chan *flotillav1.Response{afterLock, several} {
			if r := w.want(<-answer, flotillav1.Code_OK); string(r.Results[0].Value) != "new" {
				t.Errorf("read %v", r)
			}
		}
	})
}
