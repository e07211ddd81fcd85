package moves

import (
	"encoding/binary"
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/wireform"
)

// pipe is a first copy whose source answers at once, and whose log applies nothing by itself. The position after the nth
// page has n bytes.
type pipe struct {
	*Importer
	target      Target
	recordBytes int
	isByPages   bool
	now         time.Time
}

func newPipe(m *Importers, shard shardmap.ShardID, recordBytes int) *pipe {
	target := Target{ImportStatus: importing(machine.Import{Attempt: 1}), Level: protocol.Serving}
	return &pipe{Importer: m.Importer(ImportID{Shard: shard}, 0), target: target, recordBytes: recordBytes}
}

// fill returns the chunks that the importer proposes until it waits, but at most 100.
func (p *pipe) fill() (chunks []*Chunk) {
	p.now = p.now.Add(time.Minute)
	for len(chunks) < 100 {
		switch action := p.Next(p.now, p.target); {
		case action.Chunk != nil:
			chunks = append(chunks, action.Chunk)
		case action.Request != nil && action.Request.Want == flotillav1.PullRequest_WANT_SCAN:
			item := slices.Concat([]byte{'k', 1, 'a', 1}, binary.AppendUvarint(nil, uint64(p.recordBytes)), make([]byte, p.recordBytes))
			r := &flotillav1.PullResponse{ByDigests: !p.isByPages, To: append(slices.Clone(action.Request.From), 'k')}
			wireform.SetItems(r, &machine.CopyPage{Packed: item})
			p.OnResponse(p.now, action.Request, r)
		default:
			return chunks
		}
	}
	return chunks
}

func (p *pipe) apply(chunk *Chunk) {
	p.target.Import.ChunkPosition = chunk.entry.To
	p.OnChunkApplied(p.now, chunk, true /* ok */)
}

func TestTheWindowIsBounded(t *testing.T) {
	for recordBytes, want := range map[int]int{100: windowChunksMax, windowBytesMax / 2: 2, 2 * windowBytesMax: 1} {
		p := newPipe(NewImporters(), 0, recordBytes)
		chunks := p.fill()
		if len(chunks) != want {
			t.Fatalf("%d chunks of %d bytes are in the log, want %d", len(chunks), recordBytes, want)
		}
		p.apply(chunks[0])
		if next := p.fill(); len(next) != 1 || len(next[0].entry.From) != want {
			t.Errorf("%d chunks follow the first result, want one that continues the last", len(next))
		}
	}
	p := newPipe(NewImporters(), 0, 100)
	p.isByPages = true
	if n := len(p.fill()); n != 1 {
		t.Errorf("a move that began below level 6 has %d chunks in the log, want 1", n)
	}
}

func TestClientsWaitBehindOneChunk(t *testing.T) {
	p := newPipe(NewImporters(), 0, 100)
	p.target.IsBusy = true
	for range 3 {
		chunks := p.fill()
		if len(chunks) != 1 {
			t.Fatalf("%d chunks are in the log, want 1", len(chunks))
		}
		p.apply(chunks[0])
	}
	p.target.Import.Attempt = 2
	if n := len(p.fill()); n != windowChunksMax {
		t.Errorf("a second attempt has %d chunks in the log, want %d", n, windowChunksMax)
	}
}

// TestTheWindowsOfANodeAreBounded checks that many imports get one chunk each beyond the node's limit, and that the limit
// is free again when their chunks are applied.
func TestTheWindowsOfANodeAreBounded(t *testing.T) {
	const imports = 40
	m, total := NewImporters(), 0
	open := make(map[*pipe][]*Chunk)
	for shard := range shardmap.ShardID(imports) {
		p := newPipe(m, shard, PageBytesDefault)
		open[p] = p.fill()
		if total += len(open[p]); len(open[p]) == 0 {
			t.Fatalf("import %d makes no progress", shard)
		}
	}
	if limit := imports + nodeWindowBytesMax/PageBytesDefault; total > limit {
		t.Errorf("%d chunks are in the logs, want at most %d", total, limit)
	}
	m.RetainOnly(nil)
	for p, chunks := range open {
		for _, c := range chunks {
			p.apply(c)
		}
	}
	if m.windowBytes != 0 {
		t.Errorf("%d bytes stay counted", m.windowBytes)
	}
}

func TestAfterALostChunkTheCopyContinuesFromTheAppliedState(t *testing.T) {
	p := newPipe(NewImporters(), 0, 100)
	chunks := p.fill()
	p.apply(chunks[0])
	for _, refused := range chunks[1:] {
		if refused != chunks[1] && len(p.fill()) > 0 {
			t.Fatal("a chunk was proposed behind a lost one")
		}
		p.OnChunkApplied(p.now, refused, false /* ok */)
	}
	if next := p.fill(); len(next) != windowChunksMax || len(next[0].entry.From) != 1 {
		t.Errorf("%d chunks follow, want a full window that continues the first chunk", len(next))
	}
}

func TestWhatStopsAFirstCopyAlsoStopsItsWindow(t *testing.T) {
	for name, stop := range map[string]func(*Target){
		"a hold":         func(target *Target) { target.IsHeld = true },
		"a full disk":    func(target *Target) { target.FullDisks = "n2" },
		"a cancellation": func(target *Target) { target.Import.Cancelled = true },
	} {
		p := newPipe(NewImporters(), 0, 100)
		chunks := p.fill()
		stop(&p.target)
		p.apply(chunks[0])
		if len(p.fill()) > 0 {
			t.Errorf("the copy goes on despite %s", name)
		}
	}
}

func TestAHoldDelaysTheScanOfAServedCopy(t *testing.T) {
	status := served(1 << 30)
	status.Record.Verification = machine.ByDigests
	var importer Importer
	for _, isHeld := range []bool{true, false} {
		action := importer.Next(time.Unix(1000, 0), Target{ImportStatus: status, IsHeld: isHeld})
		if action.CheckDigest == isHeld || action.Request != nil {
			t.Errorf("held: %t, and the next action is %+v", isHeld, action)
		}
	}
}

func TestTwoPagesAreJoined(t *testing.T) {
	var pages [2]flotillav1.PullResponse
	for _, isPacked := range []bool{false, true} {
		for i := range pages {
			pages[i] = flotillav1.PullResponse{ByDigests: isPacked}
			wireform.SetItems(&pages[i], &machine.CopyPage{Packed: []byte{'k', 1, 'a' + byte(i), 0}})
		}
		PrependItems(&pages[0], &pages[1])
		if items, ok := wireform.DecodeItems(&pages[1]); !ok || len(items) != 2 || string(items[0].Name) != "a" || string(items[1].Name) != "b" {
			t.Errorf("packed: %t: the joined page has the items %v (undamaged: %t), want a and b", isPacked, items, ok)
		}
	}
	pages[1].Packed[2] ^= 1
	if _, ok := wireform.DecodeItems(&pages[1]); ok {
		t.Error("a flipped bit went unnoticed")
	}
}
