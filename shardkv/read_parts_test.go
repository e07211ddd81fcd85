package shardkv

import (
	"fmt"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// neighbourKey returns another key of shard 0.
func neighbourKey() string {
	key := keyIn(0) + "x"
	for shardmap.Shard([]byte(key), 4) != 0 {
		key += "x"
	}
	return key
}

func multiShardReadRequest(parts ...*flotillav1.TxnPart) *flotillav1.Request {
	return &flotillav1.Request{Id: 9, Shard: parts[len(parts)-1].Shard, Txn: &flotillav1.Txn{Step: flotillav1.Txn_READ, Parts: parts}}
}

// TestAReadIsCheckedAgain reads keys of two shards, runs the event of each case, and then asks the group whether the
// keys may have changed.
func TestAReadIsCheckedAgain(t *testing.T) {
	existingKey, absentKey, key1 := keyIn(0), neighbourKey(), keyIn(1)
	deleteOp := func(key string) *flotillav1.Op {
		return &flotillav1.Op{Op: &flotillav1.Op_Delete{Delete: &flotillav1.Delete{Key: []byte(key)}}}
	}
	for _, c := range []struct {
		name        string
		event       func(w *txnGroups)
		wantChanged bool
	}{
		{"nothing", func(*txnGroups) {}, false /* wantChanged */},
		{"another key is written", func(w *txnGroups) { w.wantCode(w.do(shardRequest(0, wirePut(unreadKey(), ""))), flotillav1.Code_OK) }, false},
		{"the key is written", func(w *txnGroups) { w.do(shardRequest(0, wirePut(existingKey, "w"))) }, true},
		{"the key is deleted", func(w *txnGroups) { w.do(shardRequest(0, deleteOp(existingKey))) }, true},
		{"the absent key is written and deleted", func(w *txnGroups) { w.do(shardRequest(0, wirePut(absentKey, ""), deleteOp(absentKey))) }, true},
		{"all keys are cleared", func(w *txnGroups) {
			w.do(shardRequest(0, &flotillav1.Op{Op: &flotillav1.Op_Clear{Clear: &flotillav1.Clear{}}}))
		}, true},
		{"a key expires", func(*txnGroups) { time.Sleep(time.Minute) }, true},
		{"the replica forgets its history", func(w *txnGroups) {
			w.do(shardRequest(0, wirePut(unreadKey(), "")))
			w.participant.host.replica.restart(w.T)
		}, true},
		{"a transaction has locked a key", func(w *txnGroups) {
			prepare, _ := w.txnRequests(txnPart(0, wireGet(existingKey)), txnPart(3, wireGet(keyIn(3))))
			w.wantCode(w.do(prepare), flotillav1.Code_OK)
		}, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			withTxnGroups(t, func(t *testing.T, w *txnGroups) {
				w.wantCode(w.do(shardRequest(0, wirePut(existingKey, "v"))), flotillav1.Code_OK)
				w.wantCode(w.do(shardRequest(1, &flotillav1.Op{Op: &flotillav1.Op_Put{Put: &flotillav1.Put{Key: []byte(key1), Value: []byte("short"), TtlMs: 30_000}}})), flotillav1.Code_OK)
				parts := []*flotillav1.TxnPart{txnPart(0, wireGet(existingKey), wireGet(absentKey)), txnPart(1, wireGet(key1))}
				firstRead := w.wantCode(w.do(multiShardReadRequest(parts...)), flotillav1.Code_OK)
				if len(firstRead.Parts) != 2 || string(firstRead.Parts[0].Results[0].Value) != "v" || firstRead.Parts[0].Results[1].Existed || string(firstRead.Parts[1].Results[0].Value) != "short" {
					t.Fatalf("the first read returned %v, want the values v, none and short", firstRead.Parts)
				}
				c.event(w)
				for i, p := range parts {
					p.Check, p.Since = true, firstRead.Parts[i].Writes
				}
				recheck := w.wantCode(w.do(multiShardReadRequest(parts...)), flotillav1.Code_OK)
				if changed := recheck.Parts[0].Changed || recheck.Parts[1].Changed; changed != c.wantChanged {
					t.Errorf("the second read reports a change: %v, want %v", changed, c.wantChanged)
				}
			})
		})
	}
}

// TestAPageIsCheckedAgain is like TestAReadIsCheckedAgain, for the pages of the shard's last write. Their version is
// above the shard's write count.
func TestAPageIsCheckedAgain(t *testing.T) {
	key := []byte(keyIn(0))
	page, receipt := keyname.Page(key, 1, 0), keyname.Receipt(key, []byte("id"))
	kinds := map[string]keyspace.Kind{
		string(key): keyspace.KindList | keyspace.FlagLarge, string(page): keyspace.KindPage, string(receipt): keyspace.KindReceipt,
	}
	for _, c := range []struct {
		name          string
		read, written [][]byte
		wantChanged   bool
	}{
		{name: "nothing is written", read: [][]byte{page, key}},
		{name: "another key is written", read: [][]byte{key, page}, written: [][]byte{[]byte(unreadKey())}},
		{name: "the value is written", read: [][]byte{key, page}, written: [][]byte{key, page}, wantChanged: true},
		{name: "the page is written first", read: [][]byte{key, page}, written: [][]byte{page, key}, wantChanged: true},
		{name: "the owner is not read", read: [][]byte{page}, written: [][]byte{page, key}, wantChanged: true},
		{name: "a receipt is written", read: [][]byte{key, receipt}, written: [][]byte{receipt}, wantChanged: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			withTxnGroups(t, func(t *testing.T, w *txnGroups) {
				write := func(names ...[]byte) {
					var ops []*flotillav1.Op
					for _, name := range names {
						op := wirePut(string(name), "the ID 1")
						op.GetPut().Type = uint32(kinds[string(name)])
						ops = append(ops, op)
					}
					w.wantCode(w.do(shardRequest(0, ops...)), flotillav1.Code_OK)
				}
				write(key, page)
				part := txnPart(0)
				for _, name := range c.read {
					op := wireGet(string(name))
					op.GetGet().AnyType = true
					part.Ops = append(part.Ops, op)
				}
				part.Since = w.wantCode(w.do(multiShardReadRequest(part)), flotillav1.Code_OK).Parts[0].Writes
				if len(c.written) > 0 {
					write(c.written...)
				}
				part.Check = true
				if changed := w.wantCode(w.do(multiShardReadRequest(part)), flotillav1.Code_OK).Parts[0].Changed; changed != c.wantChanged {
					t.Errorf("the check reports a change: %v, want %v", changed, c.wantChanged)
				}
			})
		})
	}
}

// TestAnAbsentKeyIsCheckedAgain is like TestAReadIsCheckedAgain, for the reads of WATCH. A key is not tracked if another
// replica has served the first read.
func TestAnAbsentKeyIsCheckedAgain(t *testing.T) {
	key := keyIn(0)
	comeAndGo := func(w *txnGroups) {
		w.do(shardRequest(0, wirePut(key, ""), &flotillav1.Op{Op: &flotillav1.Op_Delete{Delete: &flotillav1.Delete{Key: []byte(key)}}}))
	}
	overflow := func(w *txnGroups) {
		for range 40 {
			w.wantCode(w.do(shardRequest(0, wirePut(unreadKey(), strings.Repeat("v", 32<<10)))), flotillav1.Code_OK)
		}
	}
	prepareWith := func(op *flotillav1.Op) func(*txnGroups) {
		return func(w *txnGroups) {
			prepare, _ := w.txnRequests(txnPart(0, op, wirePut(unreadKey(), "")), txnPart(3, wireGet(keyIn(3))))
			w.wantCode(w.do(prepare), flotillav1.Code_OK)
		}
	}
	for _, c := range []struct {
		name                              string
		event                             func(w *txnGroups)
		changesTracked, changesNotTracked bool
	}{
		{"it comes and goes", comeAndGo, true, true},
		{"the history overflows", overflow, false, true},
		{"it comes and goes, and the history overflows", func(w *txnGroups) { comeAndGo(w); overflow(w) }, true, true},
		{"all keys are cleared", func(w *txnGroups) {
			w.do(shardRequest(0, &flotillav1.Op{Op: &flotillav1.Op_Clear{Clear: &flotillav1.Clear{}}}))
		}, false, false},
		{"the replica restarts", func(w *txnGroups) { w.participant.host.replica.restart(w.T) }, false, false},
		{"it comes and goes, and the replica restarts", func(w *txnGroups) { comeAndGo(w); w.participant.host.replica.restart(w.T) }, true, true},
		{"a transaction has locked it to read it", prepareWith(wireGet(key)), false, false},
		{"a transaction has locked it to write it", prepareWith(wirePut(key, "")), true, true},
	} {
		for isTracked, wantChanged := range map[bool]bool{true: c.changesTracked, false: c.changesNotTracked} {
			t.Run(fmt.Sprint(c.name, ", tracked ", isTracked), func(t *testing.T) {
				withTxnGroups(t, func(t *testing.T, w *txnGroups) {
					comeAndGo(w)
					part := txnPart(0, wireGet(key))
					part.Absent = isTracked
					part.Since = w.wantCode(w.do(multiShardReadRequest(part)), flotillav1.Code_OK).Parts[0].Writes
					c.event(w)
					part.Check, part.Absent = true, true
					if changed := w.wantCode(w.do(multiShardReadRequest(part)), flotillav1.Code_OK).Parts[0].Changed; changed != wantChanged {
						t.Errorf("the check reports a change: %v, want %v", changed, wantChanged)
					}
				})
			})
		}
	}
}

// unreadKey returns a key of shard 0 that the test does not read.
func unreadKey() string {
	key := neighbourKey() + "y"
	for shardmap.Shard([]byte(key), 4) != 0 {
		key += "y"
	}
	return key
}

// TestMovedNamesThePartThatIsNotServed checks that a MOVED response names the part whose shard the group does not
// serve. A part without keys must succeed even if its shard has locks.
func TestMovedNamesThePartThatIsNotServed(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		prepare, _ := w.txnRequests(txnPart(0, wireGet(keyIn(0))), txnPart(3, wireGet(keyIn(3))))
		w.wantCode(w.do(prepare), flotillav1.Code_OK)
		w.wantCode(w.do(multiShardReadRequest(txnPart(0))), flotillav1.Code_OK)
		q := multiShardReadRequest(txnPart(1, wireGet(keyIn(1))), txnPart(2, wireGet(keyIn(2))))
		q.Group = uint64(testGroup)
		if r := w.wantCode(w.participant.do(q), flotillav1.Code_MOVED); len(r.Parts) != 1 || r.Parts[0].Shard != 2 {
			t.Errorf("the read got %v, want one part that names shard 2", r)
		}
		q = txnStepRequest(w.nextTxnNumber(2), &flotillav1.Txn{Step: flotillav1.Txn_DECIDE, Verdict: flotillav1.Txn_COMPARED, Parts: []*flotillav1.TxnPart{txnPart(1, wirePut(keyIn(1), "")), txnPart(2, wirePut(keyIn(2), ""))}})
		q.Group = uint64(testGroup)
		if r := w.wantCode(w.participant.do(q), flotillav1.Code_MOVED); len(r.Parts) != 1 || r.Parts[0].Shard != 2 {
			t.Errorf("the decision got %v, want one part that names shard 2", r)
		}
	})
}

// TestAFollowerThatFindsALock checks that a follower read waits until the follower has applied the end of the
// transaction. A nearby read is redirected to the leader instead.
func TestAFollowerThatFindsALock(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		prepare, _ := w.txnRequests(txnPart(0, wirePut(keyIn(0), "new")), txnPart(3, wireGet(keyIn(3))))
		w.wantCode(w.do(prepare), flotillav1.Code_OK)
		w.participant.host.withLock(func() { w.participant.host.leader = 5 })
		oneKeyRead, twoKeyRead := shardRequest(0, wireGet(keyIn(0))), shardRequest(0, wireGet(keyIn(0)), wireGet(neighbourKey()))
		oneKeyRead.Follower, twoKeyRead.Follower = true, true
		oneKeyReply, twoKeyReply := w.doAsync(oneKeyRead), w.doAsync(twoKeyRead)
		w.wantPending(oneKeyReply, twoKeyReply)
		get := wireGet(keyIn(0))
		for _, q := range []*flotillav1.Request{shardRequest(0, get), multiShardReadRequest(txnPart(0, get))} {
			q.Nearby = true
			if r := w.wantCode(w.do(q), flotillav1.Code_NOT_LEADER); r.LeaderNode != 5 || !r.LeaderOnly {
				t.Errorf("a nearby read got %v, want a LeaderOnly redirect to node 5", r)
			}
		}
		w.wantPending(oneKeyReply, twoKeyReply)
		number := machine.TxnNumber{ID: machine.SessionID{Client: 1, Birth: w.sessionBirthMs}, Seq: prepare.Session.Seq}
		w.participant.host.commit(machine.EncodeCommand(&machine.Resolve{Number: number, Verdict: machine.VerdictComparesHold}))
		for _, answer := range []<-chan *flotillav1.Response{oneKeyReply, twoKeyReply} {
			if r := w.wantCode(<-answer, flotillav1.Code_OK); string(r.Results[0].Value) != "new" {
				t.Errorf("the read returned %v, want the new value", r)
			}
		}
	})
}

// readFrom starts a read that has got the given read index.
func (b *testServer) readFrom(index raft.Index, q *flotillav1.Request) <-chan *flotillav1.Response {
	decoded, err := requests.Decode(q, b.server.options.sharding(), nil /* user */)
	if err != nil {
		b.Fatal(err)
	}
	answer := make(chan *flotillav1.Response, 1)
	c := &call{server: b.server, group: b.server.group(testGroup), arrivedAt: time.Now(), done: func(r *flotillav1.Response) { answer <- r }}
	c.fillLeaderRequest(q, &decoded)
	c.read.attempt.Index = index
	c.read.hasAskedIndex = true
	c.read.queue()
	return answer
}

// TestAKeyThatIsAlwaysLocked checks that a read of one key ignores a lock that was taken after the read began.
// Otherwise a key that is locked all the time could never be read.
func TestAKeyThatIsAlwaysLocked(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		w.wantCode(w.do(shardRequest(0, wirePut(keyIn(0), "old"))), flotillav1.Code_OK)
		prepare, _ := w.txnRequests(txnPart(0, wirePut(keyIn(0), "new")), txnPart(3, wireGet(keyIn(3))))
		w.wantCode(w.do(prepare), flotillav1.Code_OK)
		lockIndex := w.participant.host.replica.index
		readFrom := func(index raft.Index, keys ...string) <-chan *flotillav1.Response {
			q := shardRequest(0)
			for _, key := range keys {
				q.Ops = append(q.Ops, wireGet(key))
			}
			return w.participant.readFrom(index, q)
		}
		if r := w.wantCode(<-readFrom(lockIndex-1, keyIn(0)), flotillav1.Code_OK); string(r.Results[0].Value) != "old" {
			t.Errorf("a read that began before the lock returned %v, want the old value", r)
		}
		afterLockReply, twoKeyReply := readFrom(lockIndex, keyIn(0)), readFrom(lockIndex-1, keyIn(0), neighbourKey())
		w.wantPending(afterLockReply, twoKeyReply)
		w.wantCode(w.do(w.resolveRequest(prepare, flotillav1.Txn_COMPARED)), flotillav1.Code_OK)
		for _, answer := range []<-chan *flotillav1.Response{afterLockReply, twoKeyReply} {
			if r := w.wantCode(<-answer, flotillav1.Code_OK); string(r.Results[0].Value) != "new" {
				t.Errorf("a read that waited for the lock returned %v, want the new value", r)
			}
		}
	})
}
