package repair

import (
	"fmt"
	"testing"

	"github.com/flotilla-kv/flotilla/raft/statestore"
)

func TestPatches(t *testing.T) {
	checkRows(t, []row{
		{"the second replica supplies the piece", patch(unreadable, right, right, unreadable), "confirmed"},
		{"one witness is enough", patch(right, down, right, unreadable), "confirmed"},
		{"but all are asked", patch(right, right, wrong, unreadable), "refused"},
		{"a damaged witness contradicts", patch(wrong, right.partly(), unreadable), "refused"},
		{"a witness overrules the receiver", patch(right, right, wrong.partly()), "confirmed"},
		{"no replica can read the range", patch(unreadable, unreadable, unreadable), "lost"},
		{"nothing is lost while a replica is down", patch(unreadable, down, unreadable), "replica on node 2: its node is down"},
	})
}

func TestAPatchContinuesAfterDamageAtItsSource(t *testing.T) {
	keys := span("a", "x")
	piece := Piece{Status: PieceUnreadable, Records: recordsOf("ab"), Next: key("c")}
	if !NewPieceSearch(keys).Step(new(Source), piece) {
		t.Error("the records before the damage were not used")
	}
	checkRows(t, []row{
		{"a piece that stops at damage ends the range", fmt.Sprint(piece.Ends(keys)), "false"},
		{"a piece without a successor", fmt.Sprint(Piece{}.Ends(keys)), "true"},
		{"a piece that reaches the bound", fmt.Sprint(Piece{Next: key("x")}.Ends(keys)), "true"},
	})
}

// gapIn returns the gap at the start of a range, at which each source is damaged up to the given key.
func gapIn(keys statestore.KeyRange, resumes ...string) *GapError {
	search := NewPieceSearch(keys)
	for _, resume := range resumes {
		search.Step(new(Source), Piece{Status: PieceUnreadable, Resume: key(resume)})
	}
	return search.Gap()
}

func TestRecordsBesideAGapArePatched(t *testing.T) {
	beside := func(gap *GapError) (parts string) {
		for _, part := range []func(statestore.KeyRange) (statestore.KeyRange, bool){gap.Before, gap.After} {
			if keys, ok := part(span("a", "x")); ok {
				parts += fmt.Sprintf("[%s, %s)", keys.Lo, keys.Hi)
			}
		}
		return parts
	}
	checkRows(t, []row{
		{"the gap ends where any source can read again", beside(gapIn(span("e", "x"), "m", "g", "k")), "[a, e)[g, x)"},
		{"a gap at the start", beside(gapIn(span("a", "x"), "g")), "[g, x)"},
		{"a gap without a known end", beside(gapIn(span("e", "x"), "")), "[a, e)"},
		{"a gap beyond the range", beside(gapIn(span("a", "x"), "z")), ""},
	})
}

func TestAdjacentLostRangesAreMerged(t *testing.T) {
	var lost []statestore.KeyRange
	for _, keys := range []statestore.KeyRange{span("a", "c"), span("c", "e"), span("g", "h")} {
		lost = AppendLost(lost, gapIn(keys))
	}
	if got, want := fmt.Sprintf("%s", lost), "[{a e} {g h}]"; got != want {
		t.Errorf("got the lost ranges %s, want %s", got, want)
	}
}
