package moves

import (
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/wireform"
)

func importing(progress machine.Import) *machine.ImportStatus {
	return &machine.ImportStatus{Record: machine.ShardRecord{State: machine.ShardImporting}, Import: progress}
}

func TestWhichStepsAHoldStops(t *testing.T) {
	served := func(bytes uint64) *machine.ImportStatus {
		return &machine.ImportStatus{Record: machine.ShardRecord{State: machine.ShardOwned, CopiedBytes: bytes}}
	}
	for name, test := range map[string]struct {
		status   *machine.ImportStatus
		wantHeld bool
	}{
		"the first copy":             {importing(machine.Import{Attempt: 1, ChunkPosition: []byte("half")}), true},
		"a cancelled copy":           {importing(machine.Import{Attempt: 1, Cancelled: true}), false},
		"the changes":                {importing(machine.Import{Attempt: 1, HasAllChunks: true}), false},
		"a second copy":              {importing(machine.Import{Attempt: 2}), false},
		"a long comparison":          {served(1 << 30), true},
		"the comparison of one page": {served(1 << 10), false},
	} {
		importers, now := NewImporters(), time.Unix(1000, 0)
		importer, target := importers.Importer(ImportID{}, 0), Target{ImportStatus: test.status, IsHeld: true}
		q := importer.Next(now, target).Request
		if q.GetWant() == flotillav1.PullRequest_WANT_BACKLOG {
			importer.OnResponse(now, q, new(flotillav1.PullResponse))
			q = importer.Next(now, target).Request
		}
		if report := importers.Report(0, test.status, now); (q == nil) != test.wantHeld || report.Held != test.wantHeld {
			t.Errorf("%s: it asks for %v and reports %v, want it held: %t", name, q, report, test.wantHeld)
		}
		if !test.wantHeld {
			continue
		}
		target.IsHeld = false
		q = importer.Next(now, target).Request
		if q == nil || q.Want != flotillav1.PullRequest_WANT_SCAN || string(q.From) != string(test.status.Import.ChunkPosition) {
			t.Errorf("%s: after the hold it asks for %v, want the next page", name, q)
		}
		if report := importers.Report(0, test.status, now); report.Held || report.WaitingFor != "" {
			t.Errorf("%s: after the hold it reports %v", name, report)
		}
	}
}

func TestAHeldMoveIsGivenUpAtTooLargeABacklog(t *testing.T) {
	var importer Importer
	target, now := Target{ImportStatus: importing(machine.Import{Attempt: 1}), IsHeld: true}, time.Unix(1000, 0)
	for _, r := range []*flotillav1.PullResponse{{BacklogBytes: backlogBytesMin}, nil, {BacklogBytes: backlogBytesMin + 1}} {
		now = now.Add(backlogCheckEvery)
		q := importer.Next(now, target).Request
		if q.GetWant() != flotillav1.PullRequest_WANT_BACKLOG {
			t.Fatalf("it asks for %v, want the backlog", q)
		}
		importer.OnResponse(now, q, r)
	}
	// The first response is lost, but the source may have cancelled the move. So the end of the hold changes nothing.
	for _, r := range []*flotillav1.PullResponse{nil, {}} {
		q := importer.Next(now, target).Request
		if q.GetWant() != flotillav1.PullRequest_WANT_CANCEL {
			t.Fatalf("it asks for %v, want to cancel", q)
		}
		importer.OnResponse(now, q, r)
		now, target.IsHeld = now.Add(time.Minute), false
	}
	if entries := importer.Next(now, target).Entries; len(entries) != 1 || entries[0].Kind != machine.MoveDropImport {
		t.Errorf("it proposes %v, want to drop the import", entries)
	}
}

func TestChangesNeverWaitButCountAgainstTheRate(t *testing.T) {
	const pageBytes = 1 << 20
	importers, now := NewImporters(), time.Unix(1000, 0)
	importers.SetRate(pageBytes)
	catchingUp, other := importers.Importer(ImportID{Shard: 1}, 0), importers.Importer(ImportID{Shard: 2}, 0)
	items := []*flotillav1.MoveItem{{Kind: 'k', Name: []byte("k"), Stored: make([]byte, pageBytes-1)}}
	for page := 1; page <= 10; page++ {
		q := catchingUp.Next(now, Target{ImportStatus: importing(machine.Import{HasAllChunks: true})}).Request
		if q == nil {
			t.Fatalf("page %d of the changes has to wait", page)
		}
		catchingUp.OnResponse(now, q, &flotillav1.PullResponse{Items: items, Checksum: wireform.ItemsChecksum(items)})
		got := other.Next(now, Target{ImportStatus: importing(machine.Import{})}).Delay
		if want := min(time.Duration(page)*time.Second, changesDebtMax); got != want {
			t.Fatalf("after %d pages of changes, another copy waits %v, want %v", page, got, want)
		}
	}
}
