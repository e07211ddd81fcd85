package frame

import (
	"bytes"
	"reflect"
	"slices"
	"testing"
)

func commandOf(buf []byte, h Head, ops ...Op) []byte {
	start := len(buf)
	buf = Begin(buf, h)
	for _, o := range ops {
		buf = o.Append(buf)
	}
	return End(buf, start)
}

// TestTheFormatStays pins the encoding, because logs and recorded responses store it.
func TestTheFormatStays(t *testing.T) {
	ops := []Op{
		{Kind: Put, Flags: Previous, Key: []byte("k"), Value: []byte("v")},
		{Kind: Put, Key: []byte("k"), Condition: 4, Version: 300, Expected: []byte("e"), TTL: 1, ExpireAt: 2, By: -3},
	}
	const wantFrame = "\x05\x02\x01\x00\x00\x13\x00" + "\x02\x08\x01k\x01v" +
		"\x02\x80\x01k\x00\x04\xac\x02\x01e\x02\x04\x05"
	head := Head{Kind: Writes, Shard: 258, HasSameCaller: true}
	if got := commandOf(nil, head, ops...); string(got) != wantFrame {
		t.Errorf("the frame is %q, want %q", got, wantFrame)
	}
	for _, c := range Commands([]byte(wantFrame)) {
		var first, second Op
		rest, _ := first.Cut(c.Body)
		if rest, ok := second.Cut(rest); !ok || len(rest) > 0 || c.Head != head ||
			!reflect.DeepEqual([]Op{first, second}, ops) {
			t.Errorf("the frame is wrongly decoded as %+v: %+v, %+v", c.Head, first, second)
		}
	}
	result := Result{Status: 2, Type: 1, Existed: true, Version: 7, Value: []byte("v"), Number: -1, Expires: 5}
	const wantAnswers = "\x00\x00\x00\x00" + "\x08\x00\x00\x00" + "\x02\x81\x07\x01v\x01\x01\x0a"
	if got := EndAnswer(result.Append(BeginAnswer(Refusals(1))), 4); string(got) != wantAnswers {
		t.Errorf("the answers are %q, want %q", got, wantAnswers)
	}
	var got Result
	answer, _, _ := CutAnswer([]byte(wantAnswers[4:]))
	if _, ok := got.Cut(answer); !ok || !reflect.DeepEqual(got, result) {
		t.Errorf("the result is decoded as %+v, want %+v", got, result)
	}
}

// In TestARefusalConcernsOneCallerAndOneShard, each of two callers has commands for shards 1, 2 and 1. Command 0 is
// refused. That must also refuse command 2, which has the same caller and shard, but no other.
func TestARefusalConcernsOneCallerAndOneShard(t *testing.T) {
	var callerCommands []byte
	for _, shard := range []uint32{1, 2, 1} {
		callerCommands = commandOf(callerCommands, Head{Shard: shard, HasSameCaller: true}, Op{Kind: Get, Key: []byte("k")})
	}
	var order RefusalTracker
	var allowed []int
	for i, c := range Commands(Join(Join(nil, callerCommands), callerCommands)) {
		if order.Allows(c.Head) && i != 0 {
			allowed = append(allowed, i)
		} else {
			order.Refuse(c.Head, nil)
		}
	}
	if !slices.Equal(allowed, []int{1, 3, 4, 5}) {
		t.Errorf("the commands %v may run, want 1, 3, 4 and 5", allowed)
	}
}

func TestCheckRefuses(t *testing.T) {
	command := commandOf(nil, Head{Shard: 3}, Op{Kind: Get, Key: []byte("k")})
	if kind, n := Check(bytes.Repeat(command, CommandsMax), 4 /* shards */); kind != 0 || n != CommandsMax {
		t.Errorf("a full frame has kind %d and %d commands", kind, n)
	}
	for name, b := range map[string][]byte{
		"cut off":         command[:len(command)-1],
		"a trailing byte": append(slices.Clone(command), 0),
		"two kinds":       commandOf(slices.Clone(command), Head{Kind: Writes}),
		"no such shard":   commandOf(nil, Head{Shard: 4}),
		"too many":        bytes.Repeat(command, CommandsMax+1),
		"too large":       bytes.Repeat(commandOf(nil, Head{}, Op{Kind: Put, Value: make([]byte, 16<<10)}), 64),
	} {
		if _, n := Check(b, 4 /* shards */); n != 0 {
			t.Errorf("%s: %d commands are accepted", name, n)
		}
	}
}

// FuzzCut checks that no input causes a panic, and that a decoded value survives being
// encoded and decoded again.
func FuzzCut(f *testing.F) {
	f.Add((&Op{Kind: Incr, Key: []byte("k"), By: -1}).Append(nil))
	f.Add((&Result{Value: []byte("v"), Expires: 1}).Append(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		Check(b, 4)
		CutAnswers(b, 2)
		var o, sameOp Op
		if _, ok := o.Cut(b); ok {
			if sameOp.Cut(o.Append(nil)); !reflect.DeepEqual(o, sameOp) {
				t.Errorf("%+v has become %+v", o, sameOp)
			}
		}
		var r, sameResult Result
		if _, ok := r.Cut(b); ok {
			if sameResult.Cut(r.Append(nil)); !reflect.DeepEqual(r, sameResult) {
				t.Errorf("%+v has become %+v", r, sameResult)
			}
		}
	})
}
