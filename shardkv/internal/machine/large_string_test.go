package machine

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/largestring"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// TestLimitsOfStrings checks that a string can have 64 MiB. A read can return such a string, but a write cannot, because
// the answer to a write has a lower size limit.
func TestLimitsOfStrings(t *testing.T) {
	r := newRigAtHighestLevel(t, 1)
	largeValue := strings.Repeat("0123456789abcdef", limits.StringBytesMax/16)
	r.applyOne(t, epoch, plain(0, put("a", largeValue[1:])))
	if a := r.applyOne(t, epoch, plain(0, appendTo("a", "x"))); a.Results[0].Number != limits.StringBytesMax {
		t.Errorf("an append up to the limit got %s, want the maximum length", show(a)[:100])
	}
	if a := r.applyOne(t, epoch, plain(0, appendTo("a", "x"))); a.Results[0].Status != StatusTooLarge {
		t.Errorf("an append beyond the limit got %s, want StatusTooLarge", show(a))
	}
	getSet, getDel := put("a", "x"), del("a")
	getSet.ReturnPrevious, getDel.ReturnPrevious = true, true
	for _, o := range []Op{getSet, getDel, get("a")} {
		if a := r.applyOne(t, epoch, plain(0, o)); a.Results[0].Status != StatusTooLarge {
			t.Errorf("a write whose answer is too large got %.100s, want StatusTooLarge", show(a))
		}
	}
	for _, o := range []Op{{Kind: OpDelete, Key: []byte("a"), Version: 1 << 40}, {Kind: OpPut, Key: []byte("a"), Condition: putIfVersion, Version: 1 << 40}} {
		if res := r.applyOne(t, epoch, plain(0, o)).Results[0]; res.Status != StatusConditionFailed || res.Version == 0 || res.Type != typeLargeString || len(res.Value) > 0 {
			t.Errorf("a failed condition got status %d, version %d, type %d and %d bytes, want the version and type without the value", res.Status, res.Version, res.Type, len(res.Value))
		}
	}
	if a := r.applyOne(t, epoch, plain(0, getSet, incr("b", 1))); a.Refused != CodeInvalid {
		t.Errorf("a transaction whose answer is too large got %.100s, want CodeInvalid", show(a))
	}
	r.view(t, func(view *statestore.View) error {
		q := Query{Ops: []Op{get("a")}}
		a, err := (&QueryRun{View: view}).Answer(&q, Copy{0, r.machine.shards[0].Incarnation}, epoch)
		if err == nil && string(a.Results[0].Value) != largeValue[1:]+"x" {
			t.Errorf("a get returned %d bytes that differ from the stored string", len(a.Results[0].Value))
		}
		return err
	})
	if a := r.applyOne(t, epoch, plain(0, incr("a", 1))); a.Results[0].Status != StatusNotAnInteger {
		t.Errorf("an increment got %s, want StatusNotAnInteger", show(a))
	}
	// This key cannot have pages, because their names would be too long. So its value is limited to ValueBytesMax.
	longKey := strings.Repeat("k", 40_000)
	r.applyOne(t, epoch, plain(0, put(longKey, largeValue[:limits.ValueBytesMax])))
	if a := r.applyOne(t, epoch, plain(0, appendTo(longKey, "x"))); a.Results[0].Status != StatusTooLarge {
		t.Errorf("an append to a key with a long name got %s, want StatusTooLarge", show(a))
	}
}

// TestManyAppendsTogether checks that only the appended bytes count against the work limit of a request, and not the
// whole string.
func TestManyAppendsTogether(t *testing.T) {
	r := newRigAtHighestLevel(t, 1)
	r.applyOne(t, epoch, plain(0, put("a", strings.Repeat("x", 20<<20))))
	var ops []Op
	for range 1000 {
		ops = append(ops, appendTo("a", "y"))
	}
	if a := r.applyOne(t, epoch, plain(0, ops...)); a.Refused != CodeOK || a.Results[999].Number != 20<<20+1000 {
		t.Errorf("1000 appends got code %v (%s), want all of them applied", a.Refused, a.Message)
	}
}

// TestManyLargeStringsGoTogether gets the lengths of five large strings in one request, and then expires and deletes
// them in the same way. These operations need no pages, so the pages must not count against the request's work limit.
func TestManyLargeStringsGoTogether(t *testing.T) {
	r := newRigAtHighestLevel(t, 1)
	zeros := string(make([]byte, 60<<20))
	var lengthOps, expireOps, deleteOps []Op
	for i := range 5 {
		key := fmt.Sprint(i)
		r.applyOne(t, epoch, plain(0, put(key, zeros)))
		o := get(key)
		o.NoValue = true
		lengthOps = append(lengthOps, o)
		expireOps = append(expireOps, expireIn(key, 1000))
		deleteOps = append(deleteOps, del(key))
	}
	for _, ops := range [][]Op{lengthOps, expireOps, deleteOps} {
		if a := r.applyOne(t, epoch, plain(0, ops...)); a.Refused != CodeOK || !a.Results[4].Existed {
			t.Errorf("five operations of kind %v got %q, want all of them applied", ops[0].Kind, a.Message)
		}
	}
}

// TestNoLargeStringsBelowLevelThree checks that strings get no pages below level 3, because replicas of release 0.2.0
// would misread them.
func TestNoLargeStringsBelowLevelThree(t *testing.T) {
	defer largestring.SmallPages(4 /* threshold */, 3 /* page size */)()
	r := newRig(t)
	r.assignShards(t, epoch, 1)
	r.applyOne(t, epoch, &RaiseLevel{Level: protocol.Level2})
	r.applyOne(t, epoch, plain(0, put("a", "a string")))
	r.applyOne(t, epoch, plain(0, appendTo("a", " and more")))
	head := put("b", string(largestring.New(7, 100).Encode()))
	head.Type = typeLargeString
	r.applyOne(t, epoch, plain(0, head))
	for _, o := range []Op{get("b"), appendTo("b", "x"), incr("b", 1)} {
		if a := r.applyOne(t, epoch, plain(0, o)); a.Results[0].Status != StatusWrongType {
			t.Errorf("got %s, want StatusWrongType as in release 0.2.0", show(a))
		}
	}
	r.view(t, func(view *statestore.View) error {
		record, _, err := ReadKey(view, 0, r.machine.shards[0].Incarnation, []byte("a"))
		if record.Type != 0 || string(record.Value) != "a string and more" {
			t.Errorf("the string has type %d and value %q, want a string without pages", record.Type, record.Value)
		}
		return err
	})
	if (&Write{Ops: []Op{head}}).Level() != protocol.Level3 || (&Write{Ops: []Op{put("a", strings.Repeat("x", limits.ValueBytesMax+1))}}).Level() != protocol.Level3 {
		t.Error("a write of a large string or of its head must need level 3")
	}
}

// TestAppendsKeepTheString appends at each position of a page, and across pages.
func TestAppendsKeepTheString(t *testing.T) {
	defer largestring.SmallPages(4 /* threshold */, 3 /* page size */)()
	r, want := newRigAtHighestLevel(t, 1), "a string"
	r.applyOne(t, epoch, plain(0, put("a", want)))
	for _, suffix := range []string{"1", "2", "3", "4567", "89"} {
		r.applyOne(t, epoch, plain(0, appendTo("a", suffix)))
		want += suffix
		if got := r.applyOne(t, epoch, plain(0, get("a"))).Results[0].Value; string(got) != want {
			t.Fatalf("the string is %q, want %q", got, want)
		}
	}
	r.checkPages(t)
}

// TestPagesOfStringsGo removes a large string in every possible way. Its pages must be deleted in small steps.
func TestPagesOfStringsGo(t *testing.T) {
	defer largestring.SmallPages(4 /* threshold */, 3 /* page size */)()
	text := strings.Repeat("x", 1000)
	expiringPut := put("a", text)
	expiringPut.ExpireAt = epoch + 1000
	for name, o := range map[string]Op{"deleted": del("a"), "overwritten": put("a", "text"), "replaced": put("a", text+text), "expired": expiringPut, "cleared": {Kind: OpClear, Span: Span{Prefix: []byte("a")}}} {
		r := newRigAtHighestLevel(t, 1)
		r.applyOne(t, epoch, plain(0, put("a", text), put("b", text)))
		r.applyOne(t, epoch, plain(0, o))
		r.restart(t)
		for range 20 {
			r.applyOne(t, epoch+5000, TimeOnly{})
		}
		r.checkPages(t)
		if a := r.applyOne(t, epoch+5000, plain(0, get("b"))); string(a.Results[0].Value) != text {
			t.Errorf("%s: another string has changed too", name)
		}
	}
}

// TestWatchesAndLargeStrings checks that a watch reports a string up to ValueBytesMax, and omits a longer one as it
// omits the value of a collection.
func TestWatchesAndLargeStrings(t *testing.T) {
	r := newRigAtHighestLevel(t, 1)
	valueAtLimit, valueOverLimit := strings.Repeat("s", limits.ValueBytesMax), strings.Repeat("l", limits.ValueBytesMax+1)
	r.applyOne(t, epoch, plain(0, put("a", valueAtLimit), put("b", valueOverLimit)))
	if events := r.machine.History.allEvents(t, 500)[0]; len(events) != 2 || !events[0].ValueOmitted || events[0].Type != 0 || !events[1].ValueOmitted {
		t.Errorf("the events are %v, want two string events without values", events)
	}
	r.view(t, func(view *statestore.View) error {
		inc := r.machine.shards[0].Incarnation
		a, _, errA := ReadString(view, 0, inc, []byte("a"))
		b, _, errB := ReadString(view, 0, inc, []byte("b"))
		if errA != nil || errB != nil || string(a.Text()) != valueAtLimit || b.Type != typeLargeString || b.Text() != nil {
			t.Errorf("ReadString returned the types %d and %d and the errors %v and %v, want only the shorter string assembled", a.Type, b.Type, errA, errB)
		}
		return EachKey(view, 0, inc, epoch, nil, nil, func(key []byte, r Record) error {
			if bytes.Equal(key, []byte("a")) != (string(r.Text()) == valueAtLimit) || keyname.IsHidden(key) {
				t.Errorf("EachKey visited %q with %d bytes, want a value only for key a, and no pages", key, len(r.Text()))
			}
			return nil
		})
	})
}

// BenchmarkStrings measures a one-byte append and a read, for strings that are stored as one record and as pages.
func BenchmarkStrings(b *testing.B) {
	for _, size := range []int{32 << 10, 128 << 10, 512 << 10, 2 << 20} {
		for _, hasPages := range []bool{false, true} {
			b.Run(fmt.Sprintf("%dKiB/pages=%v", size>>10, hasPages), func(b *testing.B) {
				pagingThreshold := size
				if hasPages {
					pagingThreshold = 1
				}
				defer largestring.SmallPages(pagingThreshold, 8<<10)()
				r := newPebbleRig(b)
				r.assignShards(b, epoch, 1)
				r.raiseToHighestLevel(b, epoch)
				text := strings.Repeat("x", size-1)
				b.Run("append", func(b *testing.B) {
					for b.Loop() {
						b.StopTimer()
						r.applyOne(b, epoch, plain(0, put("a", text)))
						b.StartTimer()
						r.applyOne(b, epoch, plain(0, appendTo("a", "x")))
					}
				})
				b.Run("get", func(b *testing.B) {
					for b.Loop() {
						r.view(b, func(view *statestore.View) error {
							q := Query{Ops: []Op{get("a")}}
							a, err := (&QueryRun{View: view}).Answer(&q, Copy{0, r.machine.shards[0].Incarnation}, epoch)
							if len(a.Results[0].Value) < size-1 {
								b.Fatal("the get returned less than the stored string")
							}
							return err
						})
					}
				})
			})
		}
	}
}

// recordStrings is a section of TestReleasedBytes. It writes strings whose sizes are around the threshold for pages.
func recordStrings(t *testing.T, rec *recording) {
	r := newRig(t)
	r.assignShards(t, rec.time, 1)
	rec.raiseLevel(t, r)
	for range 40 {
		value := bytes.Repeat([]byte{byte(rec.pick(3))}, pickOf(rec, 1, 8<<10, 100_000, 256<<10, 256<<10+1))
		o := Op{Kind: pickOf(rec, OpPut, OpAppend, OpAppend, OpAppend, OpDelete, OpGet), Key: pickOf(rec, []byte("a"), []byte("b")), Value: value}
		rec.apply(t, r, plain(0, o, Op{Kind: OpScan, Span: Span{Limit: uint64(rec.pick(3))}}))
		rec.recordStored(t, r)
	}
	o := put("a", "")
	o.Condition, o.Version = putIfVersion, 1<<40
	// This command is refused, because its answer could be too large.
	rec.apply(t, r, plain(0, scanAll(), del("a"), scanAll(), scanAll(), scanAll()))
	rec.apply(t, r, plain(0, o))
}
