package findings

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"os"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
)

func TestFindingsOutlastAnOutageAndARestart(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		dir, outageEnd := t.TempDir(), time.Now().Add(90*time.Second)
		var delivered []Finding
		runNode := func(newFindings int) {
			j := openJournal(dir, slog.New(slog.DiscardHandler))
			for range newFindings {
				j.add(Finding{Text: "\xff"})
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			j.run(ctx, func(_ context.Context, all []Finding) error {
				if time.Now().Before(outageEnd) {
					return errors.New("the config group is down")
				}
				delivered = append(delivered, all...)
				return nil
			})
		}
		runNode(findingsKept + 10)
		runNode(0)
		if len(delivered) != findingsKept || delivered[0].Number >= delivered[1].Number || delivered[0].Text != "?" {
			t.Errorf("delivered %v, want the newest findings in order, with valid UTF-8", delivered)
		}
	})
}

func TestTheFileOfDifferencesIsBounded(t *testing.T) {
	d := openDifferences(t.TempDir())
	large := multiraft.Difference{Got: make([]byte, differencesBytesMax/2)}
	for group := range raft.GroupID(2) {
		if err := d.save(group, multiraft.Comparison{Replicas: []multiraft.Verdict{{Differences: []multiraft.Difference{large}}}}); err != nil {
			t.Fatal(err)
		}
	}
	var line differenceLine
	content, _ := os.ReadFile(d.path)
	if err := json.Unmarshal(content, &line); err != nil || line.Group != 1 || !bytes.Equal(line.Got, large.Got) {
		t.Errorf("the file has %d bytes, of group %d (%v); want only the line of group 1", len(content), line.Group, err)
	}
}
