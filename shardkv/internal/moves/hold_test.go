package moves

import (
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/copyrate"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/wireform"
)

func importing(progress machine.Import) *machine.ImportStatus {
	return &machine.ImportStatus{Record: machine.ShardRecord{State: machine.ShardImporting}, Import: progress}
}

// served returns the status of a copy with keys that the target serves, and has not verified.
func served(bytes uint64) *machine.ImportStatus {
	status := &machine.ImportStatus{Record: machine.ShardRecord{State: machine.ShardOwned, CopiedBytes: bytes}}
	status.Import.Digest.Keys.Count = 1
	return status
}

func TestWhichStepsAHoldStops(t *testing.T) {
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

// The changes from before the hold count only against the whole size of the copy.
func TestTheBacklogIsComparedWithWhatWasCopied(t *testing.T) {
	const copied = 100 << 30
	for name, test := range map[string]struct {
		backlogs []int64
		want     flotillav1.PullRequest_Want
	}{
		"a short hold of a busy shard":    {[]int64{30 << 30, 31 << 30}, flotillav1.PullRequest_WANT_BACKLOG},
		"a long hold":                     {[]int64{0, 11 << 30}, flotillav1.PullRequest_WANT_CANCEL},
		"a long hold, and a restart":      {[]int64{30 << 30, 0, 11 << 30}, flotillav1.PullRequest_WANT_CANCEL},
		"a backlog larger than the shard": {[]int64{copied + 1}, flotillav1.PullRequest_WANT_CANCEL},
	} {
		var importer Importer
		progress := machine.Import{Attempt: 1, Digest: machine.CopyDigest{Keys: machine.Sum{Bytes: copied}}}
		target, now := Target{ImportStatus: importing(progress), IsHeld: true}, time.Unix(1000, 0)
		for _, bytes := range test.backlogs {
			importer.OnResponse(now, importer.Next(now, target).Request, &flotillav1.PullResponse{BacklogBytes: bytes})
			now = now.Add(backlogCheckEvery)
		}
		if q := importer.Next(now, target).Request; q.GetWant() != test.want {
			t.Errorf("%s: it asks for %v, want %v", name, q, test.want)
		}
	}
}

func TestAHoldHasATimeLimit(t *testing.T) {
	for want, status := range map[flotillav1.PullRequest_Want]*machine.ImportStatus{
		flotillav1.PullRequest_WANT_CANCEL: importing(machine.Import{Attempt: 1}),
		flotillav1.PullRequest_WANT_SCAN:   served(1 << 30),
	} {
		var importer Importer
		target, start := Target{ImportStatus: status, IsHeld: true}, time.Unix(1000, 0)
		for _, elapsed := range []time.Duration{0, holdMax - time.Second, holdMax, holdMax + time.Minute} {
			q := importer.Next(start.Add(elapsed), target).Request
			if isOver := q != nil && q.Want == want; isOver != (elapsed >= holdMax) {
				t.Fatalf("after %v it asks for %v, want %v only after %v", elapsed, q, want, holdMax)
			}
			if q != nil {
				importer.OnResponse(start.Add(elapsed), q, nil)
			}
		}
	}
}

// catchingUp is a move that fetches pages of changes, on a node whose rate allows one page a second.
type catchingUp struct {
	*Importers
	now time.Time
}

func newCatchingUp() *catchingUp {
	c := &catchingUp{Importers: NewImporters(), now: time.Unix(1000, 0)}
	c.SetRate(1 << 10)
	return c
}

// fetch gives the move of a shard a page if it asks for one. Otherwise it returns how long that move waits.
func (c *catchingUp) fetch(shard shardmap.ShardID, progress machine.Import) time.Duration {
	importer := c.Importer(ImportID{Shard: shard}, 0)
	action := importer.Next(c.now, Target{ImportStatus: importing(progress), Level: protocol.Serving, PageBytes: 1 << 10})
	if action.Request != nil {
		items := []*flotillav1.MoveItem{{Kind: 'k', Name: []byte("k"), Stored: make([]byte, 1<<10-1)}}
		importer.OnResponse(c.now, action.Request, &flotillav1.PullResponse{Items: items, Checksum: wireform.ItemsChecksum(items), Level: protocol.Serving})
		importer.fetch.pages = nil
	}
	return action.Delay
}

func (c *catchingUp) fetchChanges(t *testing.T) {
	t.Helper()
	if delay := c.fetch(1, machine.Import{HasAllChunks: true}); delay != 0 {
		t.Fatalf("a page of changes has to wait %v", delay)
	}
}

func TestChangesNeverWaitButCountAgainstTheRate(t *testing.T) {
	c := newCatchingUp()
	c.fetch(2, machine.Import{})
	for page := 1; page <= 10; page++ {
		c.fetchChanges(t)
		want := min(time.Duration(1+page)*time.Second-rateBurst, copyrate.DebtMax)
		if got := c.fetch(2, machine.Import{}); got != want {
			t.Fatalf("after %d pages of changes, another copy waits %v, want %v", page, got, want)
		}
	}
}

func TestChangesLeaveOtherCopiesAShareOfTheRate(t *testing.T) {
	const seconds = 100
	c, pages := newCatchingUp(), 0
	for range seconds {
		c.fetchChanges(t)
		c.fetchChanges(t)
		if c.fetch(2, machine.Import{}) == 0 {
			pages++
		}
		c.now = c.now.Add(time.Second)
	}
	if want := seconds / copyrate.ShareDivisor; pages != want {
		t.Errorf("the other copy got %d pages, want %d", pages, want)
	}
}

func TestAMoveThatWaitsForADiskNoticesItsEnd(t *testing.T) {
	var importer Importer
	target, now := Target{ImportStatus: importing(machine.Import{Attempt: 1}), FullDisks: "node 2", Level: protocol.Serving}, time.Unix(1000, 0)
	for _, want := range []flotillav1.PullRequest_Want{flotillav1.PullRequest_WANT_BACKLOG, flotillav1.PullRequest_WANT_CANCEL} {
		q := importer.Next(now, target).Request
		if q.GetWant() != want {
			t.Fatalf("it asks for %v, want %v", q, want)
		}
		importer.OnResponse(now, q, &flotillav1.PullResponse{Ended: true})
	}
}
