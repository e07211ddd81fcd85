package requests

import (
	"fmt"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/batches"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// TestAReadThatWaitsKeepsNothingOfItsMessage overwrites the buffer of a read's request. A clone of the read must not
// change.
func TestAReadThatWaitsKeepsNothingOfItsMessage(t *testing.T) {
	memory := []byte("key start end prefix compared")
	key, start, end, prefix, comparedValue := memory[:3], memory[4:9], memory[10:13], memory[14:20], memory[21:]
	q := &flotillav1.Request{
		Compares:  []*flotillav1.Compare{{Target: flotillav1.Compare_VALUE, Key: key, Value: comparedValue}},
		Ops:       []*flotillav1.Op{{Op: &flotillav1.Op_Get{Get: &flotillav1.Get{Key: key}}}},
		Otherwise: []*flotillav1.Op{{Op: &flotillav1.Op_Scan{Scan: &flotillav1.Scan{Start: start, End: end, Prefix: prefix}}}},
	}
	r, err := Decode(q, shardmap.Sharding{Shards: 1}, nil /* user */)
	if err != nil {
		t.Fatal(err)
	}
	text := func(r machine.Query) string { return fmt.Sprintf("%+v", r) }
	want, clone := text(r.Read), r.Read.Clone()
	clear(memory)
	if got := text(clone); got != want {
		t.Errorf("the read is now\n%s\nand was\n%s", got, want)
	}
}

// TestCodesAreThoseOfTheWire checks that the machine's enums have the same numbers as the wire's, because they are
// converted by number.
func TestCodesAreThoseOfTheWire(t *testing.T) {
	for machineValue, wire := range map[machine.Code]flotillav1.Code{
		machine.CodeOK:             flotillav1.Code_OK,
		machine.CodeMoved:          flotillav1.Code_MOVED,
		machine.CodeBusy:           flotillav1.Code_BUSY,
		machine.CodeSessionExpired: flotillav1.Code_SESSION_EXPIRED,
		machine.CodeInvalid:        flotillav1.Code_INVALID,
		machine.CodeUnavailable:    flotillav1.Code_UNAVAILABLE,
	} {
		if flotillav1.Code(machineValue) != wire {
			t.Errorf("the machine's code %d differs from the wire's %v", machineValue, wire)
		}
	}
	for machineValue, wire := range map[machine.OutcomeState]flotillav1.OutcomeState{
		machine.OutcomeNotAsked:   flotillav1.OutcomeState_OUTCOME_UNSPECIFIED,
		machine.OutcomeApplied:    flotillav1.OutcomeState_APPLIED,
		machine.OutcomeExpired:    flotillav1.OutcomeState_EXPIRED,
		machine.OutcomeNotApplied: flotillav1.OutcomeState_NOT_APPLIED,
	} {
		if flotillav1.OutcomeState(machineValue) != wire {
			t.Errorf("the machine's outcome %d differs from the wire's %v", machineValue, wire)
		}
	}
	for machineValue, wire := range map[machine.Status]flotillav1.Result_Status{
		machine.StatusDone:            flotillav1.Result_DONE,
		machine.StatusAbsent:          flotillav1.Result_ABSENT,
		machine.StatusConditionFailed: flotillav1.Result_CONDITION_FAILED,
		machine.StatusNotAnInteger:    flotillav1.Result_NOT_AN_INTEGER,
		machine.StatusOverflow:        flotillav1.Result_OVERFLOW,
		machine.StatusTooLarge:        flotillav1.Result_TOO_LARGE,
	} {
		if flotillav1.Result_Status(machineValue) != wire {
			t.Errorf("the machine's status %d differs from the wire's %v", machineValue, wire)
		}
	}
	for machineValue, wire := range map[machine.EventKind]flotillav1.WatchEvent_Kind{
		machine.EventPut:     flotillav1.WatchEvent_PUT,
		machine.EventDelete:  flotillav1.WatchEvent_DELETE,
		machine.EventExpired: flotillav1.WatchEvent_EXPIRED,
		machine.EventClear:   flotillav1.WatchEvent_CLEAR,
	} {
		if flotillav1.WatchEvent_Kind(machineValue) != wire {
			t.Errorf("the machine's event kind %d differs from the wire's %v", machineValue, wire)
		}
	}
}

// TestACommandRepeatsAScript checks that a command can refer by hash to a script earlier in the same request, and to no
// other script.
func TestACommandRepeatsAScript(t *testing.T) {
	eval := func(name, script string) *flotillav1.Op {
		return &flotillav1.Op{Op: &flotillav1.Op_Run{Run: &flotillav1.Run{Args: [][]byte{[]byte(name), []byte(script), []byte("1"), []byte("k")}, Keys: []uint32{3}}}}
	}
	source := "return redis.call('incr', KEYS[1])"
	q := &flotillav1.Request{Ops: []*flotillav1.Op{eval("eval", source), eval("evalsha", batches.ScriptName([]byte(source))), eval("eval", "return 1")}}
	r, err := Decode(q, shardmap.Sharding{Shards: 1}, nil /* user */)
	// SameScriptAs is a 1-based position, and 0 means none.
	if err != nil || r.Program.Commands[1].SameScriptAs != 1 || r.Program.Commands[2].SameScriptAs != 0 {
		t.Fatalf("Decode returned %+v, %v; want only the second command to refer to the first one's script", r.Program, err)
	}
	batches.NewInterpreter(nil, nil).KeepScripts(r.Program)
	if got := string(r.Program.Commands[1].Args[1]); got != source {
		t.Errorf("the second command runs %q, want the first command's script", got)
	}
	q.Ops = q.Ops[1:]
	if _, err := Decode(q, shardmap.Sharding{Shards: 1}, nil); err == nil {
		t.Error("a script that the request does not have was accepted")
	}
}
