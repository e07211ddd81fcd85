package managecmd

import (
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// TestWaitingForAllMovesReportsTheirOutcomes checks that the wait fails if a move is cancelled meanwhile. It does not
// fail if that move never began, or if a later move of the same shard followed.
func TestWaitingForAllMovesReportsTheirOutcomes(t *testing.T) {
	moves := []*flotillav1.Move{
		{Id: 1, Shard: 7, Phase: "cancelled"}, // This one ended before the wait began.
		{Id: 2, Shard: 8, Phase: "cancelled"},
		{Id: 3, Shard: 8, Phase: "done", Verified: true},
	}
	awaited := map[uint64]bool{2: true, 3: true}
	if err := checkCompleted(moves, awaited); err != nil {
		t.Error(err)
	}
	moves = append(moves, &flotillav1.Move{Id: 4, Shard: 9, Phase: "cancelled"})
	awaited[4] = true
	if err := checkCompleted(moves, awaited); err != nil {
		t.Errorf("a move that never began: got %v, want nil", err)
	}
	moves[3].Begun = "2026-01-01T00:00:00Z"
	if err := checkCompleted(moves, awaited); err == nil || !strings.Contains(err.Error(), "move 4") {
		t.Errorf("a cancelled move: got %v, want an error that names move 4", err)
	}
}
