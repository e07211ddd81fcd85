package shardkv

import (
	"crypto/rand"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/lockqueue"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// acceptingHost is a host that accepts and counts all proposals.
type acceptingHost struct {
	Host
	proposals int
}

func (h *acceptingHost) Propose(_ raft.GroupID, _ []byte, done func(multiraft.Result)) {
	h.proposals++
	done(multiraft.Result{Value: &machine.Answer{}})
}

// TestWithoutRoom checks that a node with a full disk refuses writes that add data, and accepts all other writes.
// The refusal has a code that clients do not retry.
func TestWithoutRoom(t *testing.T) {
	key, place := []byte("k"), []byte(lockqueue.NewKey("{a}/lock/", rand.Text()))
	putIf := func(condition flotillav1.Put_Condition, key []byte, valueBytes int) machine.Command {
		return &machine.Write{Ops: []machine.Op{{Kind: machine.OpPut, Key: key, Value: make([]byte, valueBytes), TTL: 1, Condition: machine.Condition(condition)}}}
	}
	for _, c := range []struct {
		name         string
		write        machine.Command
		wantAccepted bool
	}{
		{"put", &machine.Write{Ops: []machine.Op{{Kind: machine.OpPut, Key: key}}}, false /* wantAccepted */},
		{"append", &machine.Write{Ops: []machine.Op{{Kind: machine.OpAppend, Key: key}}}, false},
		{"incr", &machine.Write{Ops: []machine.Op{{Kind: machine.OpIncr, Key: key}}}, false},
		{"delete", &machine.Write{Ops: []machine.Op{{Kind: machine.OpDelete, Key: key}}}, true},
		{"clear", &machine.Write{Ops: []machine.Op{{Kind: machine.OpClear}}}, true},
		{"expire", &machine.Write{Ops: []machine.Op{{Kind: machine.OpExpire, Key: key, TTL: 1}}}, true},
		{"renew a lock", putIf(flotillav1.Put_IF_PRESENT, place, lockqueue.EncodedBytesMax), true},
		{"too large for a lock", putIf(flotillav1.Put_IF_PRESENT, place, lockqueue.EncodedBytesMax+1), false},
		{"a new lock", putIf(flotillav1.Put_ALWAYS, place, 0), false},
		{"a new lock, by the version 0", putIf(flotillav1.Put_IF_VERSION, place, 0), false},
		{"overwrite another key", putIf(flotillav1.Put_IF_PRESENT, key, 0), false},
		{"delete and put", &machine.Write{Ops: []machine.Op{{Kind: machine.OpDelete, Key: key}, {Kind: machine.OpPut, Key: key}}}, false},
		{"a put in the other branch", &machine.Write{Compares: []machine.Compare{{Key: key}}, Ops: []machine.Op{{Kind: machine.OpDelete, Key: key}}, Otherwise: []machine.Op{{Kind: machine.OpPut, Key: key}}}, false},
		{"restore a key", &machine.Load{Write: machine.Write{Ops: []machine.Op{{Kind: machine.OpPut, Key: key}}}}, false},
		{"open after a restore", &machine.Open{}, true},
		{"outcome", &machine.Outcome{Seq: 1}, true},
		{"time", machine.TimeOnly{}, true},
		{"prepare a put", &machine.Prepare{Parts: []machine.TxnPart{{}, {Otherwise: []machine.Op{{Kind: machine.OpPut, Key: key}}}}}, false},
		{"decide on a put", &machine.Decide{Parts: []machine.TxnPart{{Ops: []machine.Op{{Kind: machine.OpPut, Key: key}}}}}, false},
		{"decide on a delete", &machine.Decide{Parts: []machine.TxnPart{{Ops: []machine.Op{{Kind: machine.OpDelete, Key: key}}}}}, true},
		{"resolve", &machine.Resolve{Verdict: machine.VerdictComparesHold}, true},
	} {
		host := &acceptingHost{}
		fullReason := "no room"
		checkingHost := WithSpaceCheck(host, func(raft.GroupID) string { return fullReason })
		var got *flotillav1.Response
		propose := func() {
			checkingHost.Propose(2, machine.EncodeCommand(c.write), func(r multiraft.Result) { got = requests.EncodeAnswer(r.Value.(*machine.Answer), 7) })
		}
		propose()
		if accepted := host.proposals == 1; accepted != c.wantAccepted {
			t.Errorf("%s: accepted %v, want %v", c.name, accepted, c.wantAccepted)
		}
		if !c.wantAccepted && (got.Code != flotillav1.Code_INVALID || !got.NoSpace || got.Message != fullReason || got.Id != 7) {
			t.Errorf("%s: refused with %v, want INVALID with NoSpace, the reason and the request's ID", c.name, got)
		}
		fullReason = ""
		host.proposals = 0
		propose()
		if host.proposals != 1 {
			t.Errorf("%s: refused though there is room", c.name)
		}
	}
}
