package probation

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/storage/datadir"
)

func TestFailuresAreBoundedAndSurviveADamagedFile(t *testing.T) {
	dir, logger := t.TempDir(), slog.New(slog.DiscardHandler)
	if err := os.WriteFile(filepath.Join(dir, datadir.FailuresFile), []byte("[{"), 0o600); err != nil {
		t.Fatal(err)
	}
	// There is never an orderly stop, so each open after the first counts a crash.
	for crashes := range failuresKept + 2 {
		got := OpenFailures(dir, false /* wasLogCut */, logger).Report()
		isOutOfOrder := len(got) > 1 && got[len(got)-1].Number <= got[len(got)-2].Number
		if len(got) != min(crashes, failuresKept) || isOutOfOrder {
			t.Fatalf("after %d crashes, the failures are %v; want one for each crash up to the limit, with rising numbers", crashes, got)
		}
	}
}
