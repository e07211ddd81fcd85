package tally

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

// addAll adds keys of 100 bytes. Their names are a format, which may have a verb for their number.
func addAll(t *Tally, format string, count int) {
	for i := range count {
		t.Tree.Add(0, []byte(strings.ReplaceAll(format, "%d", fmt.Sprint(i))), Amount{1, 100})
	}
}

// prefixesOf lists the prefixes of a report with their keys and margins. A > stands for one level of nesting.
func prefixesOf(t *Tally) string {
	var rows []string
	for _, row := range t.Report(nil).Prefixes {
		text := fmt.Sprintf("%s%s=%d", strings.Repeat(">", int(row.Depth)), row.Prefix, row.Keys)
		if row.KeysMargin > 0 {
			text += fmt.Sprint("±", row.KeysMargin)
		}
		rows = append(rows, text)
	}
	return strings.Join(rows, " ")
}

func TestPrefixesAreThoseThatPeopleWouldName(t *testing.T) {
	for want, keys := range map[string]map[string]int{
		"user:=50000 config:=1":                              {"user:%d:name": 25_000, "user:%d:mail": 25_000, "config:a": 1},
		"/registry/=30 >/registry/pods/=20 >/registry/x/=10": {"/registry/pods/%d": 20, "/registry/x/%d": 10},
		"rate_limit:=9 queue:=2":                             {"rate_limit:%d": 9, "queue:list-%d": 2},
		"img_=5":                                             {"img_%d": 5, "plain%d": 100},
		"user:=1300 >user:7:=300 >>user:7:post:=299":         {"user:%d:name": 1000, "user:7:post:%d": 299, "user:x": 1},
		"late:=3": {"%d-uuid": 1000, "late:%d": 3},
	} {
		tally := New(0)
		for _, format := range slices.Sorted(maps.Keys(keys)) {
			addAll(tally, format, keys[format])
		}
		if got := prefixesOf(tally); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
		if tally.Tree.nodeCount > nodesMax {
			t.Errorf("%s: the tree has %d nodes", want, tally.Tree.nodeCount)
		}
	}
}

func TestASmallOuterPrefixComesBeforeDetails(t *testing.T) {
	tally := New(3)
	for _, part := range []string{"a", "b", "c", "d"} {
		addAll(tally, "big:"+part+":%d", 100)
	}
	addAll(tally, "small:%d", 20)
	if got, want := prefixesOf(tally), "big:=400 >big:a:=100 small:=20"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// TestDroppedPrefixesWidenTheMargins merges trees that have dropped different prefixes.
func TestDroppedPrefixesWidenTheMargins(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	total, truth := New(LimitMax), make(map[string]uint64)
	for range 8 {
		part := New(LimitMax)
		for range 30_000 {
			prefix := fmt.Sprint(int(math.Exp(random.Float64()*14)), ":")
			truth[prefix]++
			part.Tree.Add(0, []byte(prefix), Amount{1, 1})
		}
		part.Tree.Trim(100)
		if part.Tree.nodeCount > 100 {
			t.Fatalf("%d nodes remain, want 100", part.Tree.nodeCount)
		}
		total.Merge(Decode(part.Encode()))
	}
	r, inexactRows := total.Report(nil), 0
	for _, row := range r.Prefixes {
		if want := truth[string(row.Prefix)]; want < row.Keys || want > row.Keys+row.KeysMargin {
			t.Errorf("got %v, want %d keys", row, want)
		} else if want != row.Keys {
			inexactRows++
		}
	}
	if r.Total.Keys != 240_000 || r.Databases[0].KeysMargin != 0 || r.Prefixes[0].KeysMargin != 0 || inexactRows == 0 {
		t.Errorf("got the database %v, the first prefix %v, and %d inexact rows; want only small rows to be inexact", r.Databases[0], r.Prefixes[0], inexactRows)
	}
}

func TestDrawsGiveAMeanAndItsError(t *testing.T) {
	var tree Tree
	for _, keys := range []int{10, 0, 30, 40} {
		tree.BeginDraw()
		for range keys {
			tree.Add(0, nil, Amount{1000, 0})
		}
	}
	tree.Average()
	// The squares of the deviations add up to 1000 million. They are divided by 3 degrees of freedom and 4 draws.
	if got := tree.root; got.sum.Keys != 20_000 || math.Abs(got.variance.Keys-1e9/12) > 1 {
		t.Errorf("got the mean %v and the variance %v", got.sum, got.variance)
	}
	if got, want := tree.root.row(Amount{Keys: 5000}).KeysMargin, uint64(2*math.Sqrt(1e9/12)+3*5000+1); got != want {
		t.Errorf("got the margin %d, want %d", got, want)
	}
}
