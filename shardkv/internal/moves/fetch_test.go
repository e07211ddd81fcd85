package moves

import (
	"encoding/binary"
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/wireform"
)

// farCopy is an endless copy beside clients. One link carries its pages, and another one like it carries its chunks.
type farCopy struct {
	*Importer
	target              Target
	roundTrip, syncTime time.Duration
	bytesPerSecond      int
	// logDelay is how much longer a chunk occupies its link than a page does.
	logDelay time.Duration
	page     flotillav1.PullResponse

	now, logFreeAt time.Time
	// events holds what happens at each later millisecond.
	events map[int64][]func()
	seen   copyFigures
}

// copyFigures has the bytes that were proposed, and the highest values of the rest.
type copyFigures struct{ bytes, chunks, credit, waitingBytes int }

func newFarCopy() *farCopy {
	c := &farCopy{
		Importer:  NewImporters().Importer(ImportID{}, 0),
		target:    Target{ImportStatus: importing(machine.Import{Attempt: 1}), Level: protocol.Serving, IsBusy: true, ResponseBytes: 1 << 30},
		roundTrip: 60 * time.Millisecond, bytesPerSecond: 25e6, now: time.Unix(1000, 0), events: make(map[int64][]func()),
	}
	item := slices.Concat([]byte{'k', 1, 'a', 1}, binary.AppendUvarint(nil, PageBytesDefault), make([]byte, PageBytesDefault))
	c.page.ByDigests = true
	wireform.SetItems(&c.page, &machine.CopyPage{Packed: item})
	return c
}

func (c *farCopy) after(d time.Duration, event func()) {
	at := c.now.Add(d).UnixMilli() + 1
	c.events[at] = append(c.events[at], event)
}

func (c *farCopy) timeFor(bytes int) time.Duration {
	return time.Duration(bytes) * time.Second / time.Duration(c.bytesPerSecond)
}

func (c *farCopy) run(d time.Duration) copyFigures {
	c.seen = copyFigures{}
	for end := c.now.Add(d); c.now.Before(end); c.now = c.now.Add(time.Millisecond) {
		for _, event := range c.events[c.now.UnixMilli()] {
			event()
		}
		action := c.Next(c.now, c.target)
		if action.Probe {
			c.OnSourceProbed(c.roundTrip, true /* ok */)
			c.OnMajorityProbed(c.now, c.roundTrip, true /* ok */)
		}
		if q := action.Request; q != nil {
			r := c.respond(q)
			c.after(c.roundTrip+c.timeFor(ResponseBytes(r)), func() { c.OnResponse(c.now, q, r) })
		}
		if action.Chunk != nil {
			c.replicate(action.Chunk)
		}
		for _, entry := range action.Entries {
			c.after(c.roundTrip, func() {
				c.target.Import.ChangesPosition = entry.To
				c.OnApplied(c.now, true /* ok */)
			})
		}
		c.seen.chunks = max(c.seen.chunks, c.inflight.chunks)
		c.seen.credit = max(c.seen.credit, int(action.Request.GetCreditBytes()))
		c.seen.waitingBytes = max(c.seen.waitingBytes, c.fetch.bytes())
	}
	return c.seen
}

func (c *farCopy) respond(q *flotillav1.PullRequest) *flotillav1.PullResponse {
	var pages []*flotillav1.PullResponse
	for len(pages) == 0 || len(pages)*PageBytesDefault < int(q.CreditBytes) {
		to := make([]byte, len(q.From)+len(pages)+1)
		pages = append(pages, &flotillav1.PullResponse{ByDigests: true, To: to, Packed: c.page.Packed, Checksum: c.page.Checksum})
	}
	pages[0].Further = pages[1:]
	return pages[0]
}

func (c *farCopy) replicate(chunk *Chunk) {
	c.seen.bytes += chunk.bytes
	sent := max(c.logFreeAt.Sub(c.now), 0) + c.timeFor(chunk.bytes) + c.logDelay
	c.logFreeAt = c.now.Add(sent)
	c.after(sent+c.roundTrip+c.syncTime, func() {
		position := &c.target.Import.ChunkPosition
		if chunk.entry.Kind == machine.MoveChanges {
			position = &c.target.Import.ChangesPosition
		}
		ok := len(*position) == len(chunk.entry.From)
		if ok {
			*position = chunk.entry.To
		}
		c.OnChunkApplied(c.now, chunk, ok)
	})
}

func TestCreditsFollowTheLink(t *testing.T) {
	for _, hasAllChunks := range []bool{false, true} {
		c := newFarCopy()
		c.target.Import.HasAllChunks, c.isByDigests = hasAllChunks, true
		c.syncTime = 10 * time.Millisecond
		for _, rate := range []int{25e6, 1e6, 25e6} {
			c.bytesPerSecond = rate
			c.run(time.Second + c.timeFor(30e6))
			got := c.run(4 * time.Second)
			if got.bytes < 4*rate*7/10 || c.timeFor((got.chunks-1)*PageBytesDefault) > 2*c.roundTrip || c.timeFor(got.credit) > time.Second {
				t.Errorf("changes: %t, %d bytes a second: got %+v, want 70 %% of the rate and short queues", hasAllChunks, rate, got)
			}
		}
	}
}

func TestOnlyLongLinksGetACredit(t *testing.T) {
	for name, change := range map[string]func(*farCopy){
		"a short link": func(c *farCopy) {
			c.roundTrip, c.syncTime, c.bytesPerSecond = 4*time.Millisecond, 2*time.Millisecond, 1e9
		},
		"a slow disk": func(c *farCopy) { c.roundTrip, c.syncTime = time.Millisecond, 60*time.Millisecond },
	} {
		c := newFarCopy()
		change(c)
		if got := c.run(time.Second); got.chunks != 1 || got.credit != 0 {
			t.Errorf("%s: got %+v, want one chunk and no credit", name, got)
		}
	}
}

func TestCreditsShareTheLimitsOfTheNode(t *testing.T) {
	const share = 1 << 20
	for name, limit := range map[string]func(*farCopy){
		"memory":    func(c *farCopy) { c.target.ResponseBytes, c.syncTime = 2*share, time.Second/2 },
		"pace":      func(c *farCopy) { c.target.PacedRate = 4 * share },
		"copy rate": func(c *farCopy) { c.node.SetRate(4 * share) },
	} {
		c := newFarCopy()
		c.node.Importer(ImportID{Shard: 1}, 0)
		limit(c)
		if got := c.run(4 * time.Second); got.credit == 0 || got.credit > share || got.waitingBytes > 3*share || got.chunks > 1 {
			t.Errorf("%s: got %+v, want a credit of up to %d bytes, and one chunk", name, got, share)
		}
	}
}

func TestAFarCopyKeepsTheCopyRate(t *testing.T) {
	c := newFarCopy()
	c.node.SetRate(10e6)
	if got := c.run(10 * time.Second).bytes; got < 85e6 || got > 105e6 {
		t.Errorf("%d bytes are copied in 10 s, want about 100 MB", got)
	}
}

func TestAHoldDropsThePagesThatWait(t *testing.T) {
	c := newFarCopy()
	c.run(2 * time.Second)
	c.target.IsHeld = true
	if got := c.run(time.Second); got.bytes >= 2*PageBytesDefault || got.credit > 0 || c.fetch.bytes() > 0 {
		t.Errorf("got %+v, and %d bytes wait; want at most one more chunk", got, c.fetch.bytes())
	}
	c.target.IsHeld = false
	if got := c.run(2 * time.Second); got.bytes < 25e6 {
		t.Errorf("after the hold: got %+v, want the copy to go on", got)
	}
}

func TestAFailedRequestIsRepeatedForOnePage(t *testing.T) {
	c := newFarCopy()
	c.run(2 * time.Second)
	c.OnResponse(c.now, new(flotillav1.PullRequest), nil)
	if got := c.responseCredit(c.target); got != 0 {
		t.Errorf("the credit is %d, want none", got)
	}
}

func TestEachPageIsDecodedAndCheckedInItsTurn(t *testing.T) {
	c := newFarCopy()
	q := &flotillav1.PullRequest{CreditBytes: 4 * PageBytesDefault}
	r := c.respond(q)
	r.Further[1].Checksum++
	c.OnResponse(c.now, q, r)
	c.OnResponse(c.now, q, c.respond(q))
	if slices.ContainsFunc(c.fetch.pages[1:], func(p *Page) bool { return p.items != nil }) {
		t.Error("a page is decoded while it waits")
	}
	first, second := c.fetch.take(), c.fetch.take()
	if len(first.items) != 1 || len(second.items) != 1 || c.fetch.take() != nil {
		t.Error("want only the two pages before the damaged one")
	}
}

func TestChangesAreFetchedAtTheRateOfTheLog(t *testing.T) {
	c := newFarCopy()
	c.target.Import.HasAllChunks, c.isByDigests = true, true
	c.logDelay = 200 * time.Millisecond
	got := c.run(10 * time.Second)
	if queue := time.Duration(got.waitingBytes/PageBytesDefault) * c.logDelay; queue == 0 || queue > 3*c.links.responseTime() {
		t.Errorf("the log needs %v for the pages that wait, want up to the time of three responses", queue)
	}
}

func TestABusyNodeIsNotTakenForALongLink(t *testing.T) {
	m, now := NewImporters(), time.Unix(1000, 0)
	first := m.Importer(ImportID{}, 0)
	for _, took := range []time.Duration{time.Second, time.Second, time.Millisecond} {
		first.OnSourceProbed(took, true /* ok */)
		first.OnMajorityProbed(now, took, true /* ok */)
		if first.links.isAnyLong() {
			t.Error("a few slow responses make a link long")
		}
	}
	m.RetainOnly(nil)
	next := m.Importer(ImportID{Shard: 1}, 0)
	for _, idle := range []time.Duration{0, 2 * majorityIdleMax} {
		for range samplesMin {
			next.OnMajorityProbed(now.Add(idle), time.Second, true /* ok */)
		}
		if got := next.links.isAnyLong(); got != (idle > 0) {
			t.Errorf("%v after a fast response to another move, the link is long: %t", idle, got)
		}
	}
}

func TestAMoveThatWaitsTakesNoShare(t *testing.T) {
	c := newFarCopy()
	c.node.Importer(ImportID{Shard: 1}, 0).tryLater(c.now, "free disk space")
	if got := c.node.copyCount(); got != 1 {
		t.Errorf("the target has %d shares, want 1", got)
	}
	var grants Grants
	grant := func(move uint64, after time.Duration) int {
		return grants.Grant(c.now.Add(after), &flotillav1.PullRequest{Migration: move, CreditBytes: 80}, 100)
	}
	if got, want := []int{grant(1, 0), grant(2, grantTime), grant(2, 2*grantTime)}, []int{80, 50, 80}; !slices.Equal(got, want) {
		t.Errorf("the source grants %v, want %v", got, want)
	}
}
