package cycles

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
)

// parse reads a history with a line for each transaction, such as
//
//	T1 0-5: a+1 b=1,2 r:3 r?2 x:0v s:4v
//
// The line begins with the transaction's name, and its begin and end times. The end "?" stands for an unknown outcome,
// and "!" for an aborted transaction. The operations follow:
//
//	a+1    appends 1 to the list a
//	b=1,2  reads the list b, and finds 1 and 2
//	r:3    writes version 3 of the register r
//	r:0v   writes the value v to r, and does not learn its version
//	r?3    reads version 3 of r
//	r?3v   reads version 3 of r, and finds the value v
func parse(t *testing.T, history string) (txns []Txn) {
	t.Helper()
	for line := range strings.Lines(history) {
		fields := strings.Fields(line)
		if len(fields) == 0 {
			continue
		}
		txn := Txn{Name: fields[0]}
		begin, end, _ := strings.Cut(strings.TrimSuffix(fields[1], ":"), "-")
		txn.Begin = parseTime(t, begin)
		switch end {
		case "?":
			txn.Outcome = Unknown
		case "!":
			txn.Outcome, txn.End = Aborted, txn.Begin
		default:
			txn.End = parseTime(t, end)
		}
		for _, text := range fields[2:] {
			txn.Ops = append(txn.Ops, parseOp(t, text))
		}
		txns = append(txns, txn)
	}
	return txns
}

func parseTime(t *testing.T, text string) time.Duration {
	t.Helper()
	var n int
	if _, err := fmt.Sscan(text, &n); err != nil {
		t.Fatalf("%q: %v", text, err)
	}
	return time.Duration(n)
}

func parseOp(t *testing.T, text string) Op {
	t.Helper()
	key, sign, rest := text[:1], text[1], text[2:]
	switch sign {
	case '+':
		return Op{Kind: Append, Key: key, Value: rest + ","}
	case '=':
		if rest != "" {
			rest += ","
		}
		return Op{Kind: ReadList, Key: key, Value: rest}
	}
	digits := strings.TrimRight(rest, "vwxyz")
	o := Op{Kind: Write, Key: key, Version: uint64(parseTime(t, digits)), Value: rest[len(digits):]}
	if sign == '?' {
		o.Kind = Read
	}
	return o
}

func TestCheck(t *testing.T) {
	for _, test := range []struct{ name, history, want, wantReason string }{
		{"nothing", ``, "", ""},
		{"pairs", `
			A 0-9: a+1 b+1
			B 0-9: a+2 b+2
			C 0-9: a=1 b=1
			D 0-9: a=1,2 b=1,2`, "", ""},
		{"G0", `
			A 0-9: a+1 b+1
			B 0-9: a+2 b+2
			C 0-9: a=1,2
			D 0-9: b=2,1`, "G0", "A comes before B, because element 2 of a was written later"},
		{"G0 of registers", `
			A 0-9: r:1 s:4
			B 0-9: r:2 s:3`, "G0", "A comes before B, because version 2 of r was written later"},
		{"G1a", `
			A 0-!: a+1
			B 0-9: a=1`, "G1a", "1, is in a, but its transaction was aborted"},
		{"G1a of a register", `
			A 0-!: r:0v
			B 0-9: r?3v`, "G1a", "r had version 3, but its transaction was aborted"},
		{"G1b", `
			A 0-9: a+1 a+2
			B 0-9: a=1
			C 0-9: a=1,2`, "G1b", "a ends with 1,, but its transaction appended more"},
		{"G1b of a register", `
			A 0-9: r:1 r:2
			B 0-9: r?1`, "G1b", "version 1 of r was read, but its transaction overwrote it"},
		{"G1c", `
			A 0-9: a+1 b=2
			B 0-9: b+2 a=1`, "G1c", "A comes before B, because the other read element 1 of a"},
		{"G-single", `
			A 0-9: a+1 b+1
			B 0-9: a=1 b=
			C 0-9: b=1`, "G-single", "B comes before A, because it did not read element 1 of b"},
		{"G-single of registers", `
			A 0-9: r:1 s:1
			B 0-9: r:2 s:2
			C 0-9: r?1 s?2`, "G-single", "C comes before B, because it did not read version 2 of r"},
		{"a lost transfer", `
			A 0-9: a+1 b+1
			B 0-9: a=1 b=`, "G-single", "B comes before A, because it did not read what the other appended to b"},
		{"G2: write skew", `
			A 0-9: a= b+1
			B 0-9: b= a+1
			C 0-9: a=1 b=1`, "G2", "A comes before B, because it did not read element 1 of a"},
		{"a lost write", `
			A 0-3: a+1
			B 5-9: a=`, "G-single-realtime", "A comes before B, because it ended at 3ns and the other began at 5ns"},
		{"a stale read", `
			A 0-3: r:1
			B 4-5: r:2
			C 6-7: r?1`, "G-single-realtime", "C comes before B, because it did not read version 2 of r"},
		{"writes in the wrong order", `
			A 0-3: r:2
			B 4-5: r:1`, "G0-realtime", "B comes before A"},
		{"two that overlap", `
			A 0-5: r:2
			B 5-6: r:1`, "", ""},
		{"read before it was written", `
			A 0-3: a=1
			B 5-?: a+1`, "G1c-realtime", "B comes before A, because the other read element 1 of a"},
		{"time only by way of a third", `
			A 0-3: a+1
			B 2-9: a=1 b+1
			C 4-5: b=1 a=`, "G-single", "C comes before A"},
		{"internal", `
			A 0-9: a+1 a=`, "internal", "appended 1, to a, and then did not read it"},
		{"its own writes", `
			A 0-3: a+1 a=1 a+2 a=1,2 r:1 r?1 r:2
			B 4-5: a=1,2 r?2 a+3`, "", ""},
		{"no common order", `
			A 0-9: a+1
			B 0-9: a+2
			C 0-9: a=1
			D 0-9: a=2`, "order", "the elements of a have no common order"},
		{"one version twice", `
			A 0-9: r:1
			B 0-9: r:1`, "order", "two writes of r have version 1"},
		{"another value", `
			A 0-9: r:1v
			B 0-9: r?1w`, "order", "version 1 of r was written as v, and read as w"},
		{"repeated", `
			A 0-9: a+1
			B 0-9: a=1,1`, "repeated", "1, is in a twice"},
		{"unwritten", `
			B 0-9: a=1`, "unwritten", "nobody appended 1, to a"},
		{"unknown and without effect", `
			A 0-?: a+1 b+1
			B 10-19: a= b=`, "", ""},
		{"unknown and late", `
			A 0-?: a+1 b+1
			B 10-19: a= b=
			C 20-29: a=1 b=1`, "", ""},
		{"unknown and torn", `
			A 0-?: a+1 b+1
			B 10-19: a=1 b=
			C 20-29: b=1`, "G-single", "B comes before A"},
		{"unknown and doubled", `
			A 0-?: r:0v s:0v
			B 0-9: r?1v s?1
			C 0-9: s?2v`, "G-single", "B comes before A"},
	} {
		t.Run(test.name, func(t *testing.T) {
			a := Check(parse(t, test.history))
			if a == nil {
				if test.want != "" {
					t.Fatalf("found nothing, want %s", test.want)
				}
				return
			}
			if a.Name != test.want || !strings.Contains(a.Error(), test.wantReason) {
				t.Fatalf("found %v\nwant %s because %s", a, test.want, test.wantReason)
			}
		})
	}
}

// serialHistory returns the history of a correct store: transactions take effect one after the other, at
// some time between their begin and their end.
func serialHistory(rng *rand.Rand, txnCount, keyCount, clientCount int) []Txn {
	lists, versions := make(map[string]string), make(map[string]uint64)
	history := make([]Txn, 0, txnCount+1)
	for i := range txnCount {
		effectTime := time.Duration(10 * i)
		t := Txn{Name: fmt.Sprint("T", i), Begin: max(0, effectTime-time.Duration(rng.IntN(10*clientCount))), End: effectTime + time.Duration(rng.IntN(10*clientCount))}
		isApplied := true
		if rng.IntN(20) == 0 {
			t.Outcome, isApplied = Unknown, rng.IntN(2) == 0
		}
		for range 1 + rng.IntN(4) {
			key := fmt.Sprint("l", rng.IntN(keyCount))
			switch rng.IntN(4) {
			case 0:
				o := Op{Kind: Append, Key: key, Value: fmt.Sprintf("%d.%d,", i, len(t.Ops))}
				if isApplied {
					lists[key] += o.Value
				}
				t.Ops = append(t.Ops, o)
			case 1:
				t.Ops = append(t.Ops, Op{Kind: ReadList, Key: key, Value: lists[key]})
			case 2:
				key = "r" + key
				o := Op{Kind: Write, Key: key, Value: fmt.Sprintf("%d.%d", i, len(t.Ops))}
				if isApplied {
					versions[key]++
				}
				if t.Outcome == Committed {
					o.Version = versions[key]
				}
				t.Ops = append(t.Ops, o)
			case 3:
				key = "r" + key
				if versions[key] > 0 {
					t.Ops = append(t.Ops, Op{Kind: Read, Key: key, Version: versions[key]})
				}
			}
		}
		history = append(history, t)
	}
	last := Txn{Name: "last", Begin: time.Duration(10 * (txnCount + clientCount)), End: time.Duration(10 * (txnCount + clientCount + 1))}
	for key, list := range lists {
		last.Ops = append(last.Ops, Op{Kind: ReadList, Key: key, Value: list})
	}
	return append(history, last)
}

func TestSerialHistories(t *testing.T) {
	for seed := range uint64(300) {
		rng := rand.New(rand.NewPCG(seed, 0))
		if a := Check(serialHistory(rng, 1+rng.IntN(200), 1+rng.IntN(5), 1+rng.IntN(10))); a != nil {
			t.Fatalf("seed %d: %v", seed, a)
		}
	}
}

// Check finds the anomaly after a single result of a correct history was changed. Each function in changes tries to
// change one result, and returns true if the history is now certain to be wrong.
func TestWrongHistories(t *testing.T) {
	changes := map[string]func(*rand.Rand, []Txn) bool{
		// The final read lacks an element that was acknowledged.
		"lost": func(rng *rand.Rand, h []Txn) bool {
			o := pick(rng, h[len(h)-1:], func(o Op) bool { return o.Value != "" })
			if o == nil {
				return false
			}
			elements := strings.SplitAfter(strings.TrimSuffix(o.Value, ","), ",")
			lostElement := strings.TrimSuffix(elements[len(elements)-1], ",") + ","
			o.Value = strings.TrimSuffix(o.Value, lostElement)
			return slices.ContainsFunc(h, func(t Txn) bool {
				return t.Outcome == Committed && slices.ContainsFunc(t.Ops, func(o Op) bool { return o.Kind == Append && o.Value == lostElement })
			})
		},
		// A read lacks the last element, which was acknowledged before the read began.
		"stale": func(rng *rand.Rand, h []Txn) bool {
			i := rng.IntN(len(h))
			o := pick(rng, h[i:i+1], func(o Op) bool { return o.Kind == ReadList && o.Value != "" })
			if o == nil {
				return false
			}
			offset := strings.LastIndexByte(strings.TrimSuffix(o.Value, ","), ',') + 1
			lostElement := o.Value[offset:]
			o.Value = o.Value[:offset]
			return slices.ContainsFunc(h, func(t Txn) bool {
				return h[i].Outcome == Committed && t.Outcome == Committed && t.End < h[i].Begin && slices.ContainsFunc(t.Ops, func(o Op) bool { return o.Kind == Append && o.Value == lostElement })
			})
		},
		// A read returns an outdated version of a register.
		"old": func(rng *rand.Rand, h []Txn) bool {
			i := rng.IntN(len(h))
			o := pick(rng, h[i:i+1], func(o Op) bool { return o.Kind == Read })
			if o == nil || o.Version == 1 {
				return false
			}
			o.Version--
			return slices.ContainsFunc(h, func(t Txn) bool {
				return h[i].Outcome == Committed && t.Outcome == Committed && t.End < h[i].Begin && slices.ContainsFunc(t.Ops, func(w Op) bool { return w.Kind == Write && w.Key == o.Key && w.Version == o.Version+1 })
			})
		},
	}
	for name, change := range changes {
		t.Run(name, func(t *testing.T) {
			changedCount := 0
			for seed := range uint64(1000) {
				rng := rand.New(rand.NewPCG(seed, 0))
				h := serialHistory(rng, 100, 3, 4)
				if !change(rng, h) {
					continue
				}
				changedCount++
				if a := Check(h); a == nil {
					t.Fatalf("seed %d: the change was not found", seed)
				}
			}
			if changedCount < 50 {
				t.Fatalf("only %d histories were changed", changedCount)
			}
		})
	}
}

// pick returns a random operation for which the given function returns true, or nil.
func pick(rng *rand.Rand, h []Txn, fits func(Op) bool) *Op {
	var candidates []*Op
	for i := range h {
		for j := range h[i].Ops {
			if fits(h[i].Ops[j]) {
				candidates = append(candidates, &h[i].Ops[j])
			}
		}
	}
	if len(candidates) == 0 {
		return nil
	}
	return candidates[rng.IntN(len(candidates))]
}

func BenchmarkCheck(b *testing.B) {
	h := serialHistory(rand.New(rand.NewPCG(1, 0)), 40_000, 1000, 64)
	ops := 0
	for _, t := range h {
		ops += len(t.Ops)
	}
	b.ReportMetric(float64(ops), "ops/history")
	for b.Loop() {
		if a := Check(h); a != nil {
			b.Fatal(a)
		}
	}
}

// A read that misses a completed write is an anomaly only if both are from the same client, and the read is not
// marked as MayReadStale.
func TestRealTimeOrderIsRequiredOnlyWithinAClient(t *testing.T) {
	for _, c := range []struct {
		reader       int
		mayReadStale bool
		wantAnomaly  bool
	}{
		// The writer is client 0.
		{reader: 0, wantAnomaly: true},
		{reader: 1, wantAnomaly: false},
		{reader: 0, mayReadStale: true, wantAnomaly: false},
	} {
		anomaly := Check([]Txn{
			{Name: "append", End: 1, Ops: []Op{{Kind: Append, Key: "x", Value: "1,"}}},
			{Name: "miss", Client: c.reader, MayReadStale: c.mayReadStale, Begin: 2, End: 3, Ops: []Op{{Kind: ReadList, Key: "x"}}},
			{Name: "see", Begin: 4, End: 5, Ops: []Op{{Kind: ReadList, Key: "x", Value: "1,"}}},
		})
		if (anomaly != nil) != c.wantAnomaly {
			t.Errorf("%+v: Check returned %v", c, anomaly)
		}
	}
}

func TestThePositionInAPipelineCounts(t *testing.T) {
	txns := parse(t, "T1 0-5: a+1\nT2 0-5: b+2\nT3 1-2: a= b=2\nT4 6-7: a=1")
	if a := Check(txns); a != nil {
		t.Errorf("concurrent writes have the anomaly %v", a)
	}
	txns[1].Behind = 1
	if a := Check(txns); a == nil || !strings.Contains(a.Error(), "T1 comes before T2, because it was sent first") {
		t.Errorf("a write that overtakes another in its pipeline has the anomaly %v", a)
	}
}
