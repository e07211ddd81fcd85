package moves

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// The target of a move writes each batch of the shard's data (a page) to its log as one entry, a chunk. The window is the
// chunks that are proposed and not applied yet. On a link with a long round trip, a credit in bytes enlarges it. At one of
// these limits the importer waits, but it may always have one chunk in the log, however large that is.
const (
	// windowChunksMax and windowBytesMax apply to one import without a credit. More would make the writes of the target's
	// other shards wait longer behind the chunks.
	windowChunksMax = 4
	windowBytesMax  = windowChunksMax * PageBytesDefault
	// creditChunksMax applies to one import with a credit. More chunks would only wait at the leader, because
	// Raft limits what is in flight to a follower.
	creditChunksMax = 16
	// nodeWindowBytesMax applies to all imports of a node together.
	nodeWindowBytesMax = 8 << 20
)

// inflightChunks describes the chunks of an import that are proposed and not applied yet. The importer fetches the next page
// meanwhile, so that the source, the network and the target's log work at the same time.
//
// The log refuses a chunk that does not continue the copy. So if one chunk is lost, those behind it have no effect, and
// the importer continues from the applied state once it knows the results of all.
type inflightChunks struct {
	chunks int
	bytes  int
	// credit is the size of a window whose chunks take links.chunkTime.
	credit credit
	// bytesPerSecond is the rate of the log while it had the chunk that was applied last, or 0 before the first.
	bytesPerSecond int64
	// nodeBytes counts the bytes in the windows of all imports of the node. It may be nil.
	nodeBytes *int
	// end is the position after the last chunk.
	end []byte
	// mustDrain is true if no chunk may follow until the window is empty.
	mustDrain bool
}

// Chunk is a page of the first copy or of the changes, as a log entry.
type Chunk struct {
	entry *machine.MoveEntry
	bytes int
	// windowBytes is the size of the window at the time proposedAt, with this chunk.
	windowBytes int
	proposedAt  time.Time
}

// TakeCommand returns the encoded entry, and releases the memory of the page. It must be called once.
func (c *Chunk) TakeCommand() []byte {
	command := machine.EncodeCommand(c.entry)
	c.entry = nil
	return command
}

// hasRoomInWindow reports whether the limits allow another chunk.
func (v *Importer) hasRoomInWindow(target Target) bool {
	w := &v.inflight
	isNodeFull := w.nodeBytes != nil && *w.nodeBytes >= nodeWindowBytesMax
	// A client's write waits behind all chunks in the log, apart from those that are on the wire. During a later attempt no
	// group may be serving the shard, and speed matters more. Speed also comes first while the copy is slower than the
	// operator's minimum rate.
	isHurried := target.IsBelowMinRate && !target.Import.HasAllChunks
	yields := target.IsBusy && target.Import.Attempt == 1 && !isHurried
	hasRoom := !yields && w.chunks < windowChunksMax && w.bytes < windowBytesMax
	hasCredit := w.chunks < creditChunksMax && w.bytes < w.credit.within(v.rateShare(target), v.links.chunkTime())
	return w.chunks == 0 || (!isNodeFull && (hasRoom || hasCredit))
}

// usesWindow reports whether a page becomes a Chunk. Changes do so only on long links, and never together with Activate.
func (v *Importer) usesWindow(page *Page) bool {
	activates := page.GetHanded() != nil && page.GetDone()
	return page.isChunk() || (page.requestKind == flotillav1.PullRequest_WANT_TOUCHED && v.links.isAnyLong() && !activates)
}

func (w *inflightChunks) count(chunks, bytes int) {
	w.chunks += chunks
	w.bytes += bytes
	if w.nodeBytes != nil {
		*w.nodeBytes += bytes
	}
}

// proposeChunk adds the entry of a page to the window. A move that began below feature level 6 has one chunk at a time.
func (v *Importer) proposeChunk(now time.Time, page *Page, c *machine.MoveEntry) Action {
	chunk := &Chunk{entry: c, bytes: PageBytes(page.PullResponse), proposedAt: now}
	v.inflight.count(1, chunk.bytes)
	chunk.windowBytes = v.inflight.bytes
	v.inflight.end = c.To
	v.inflight.mustDrain = page.GetDone() || !page.GetByDigests()
	if c.Verification == machine.ByDigests && c.Done && len(c.From) == 0 {
		// Little can have changed while one page was copied, so a round of changes would not shorten the pause.
		v.phase = handingOff
	}
	return Action{Chunk: chunk}
}

// nextInWindow continues the copy while chunks are in the log. Every other step waits until the window is empty,
// because it depends on the applied state.
func (v *Importer) nextInWindow(now time.Time, target Target) Action {
	lacksDisk := target.FullDisks != "" && !target.Import.HasAllChunks && target.Import.Attempt == 1
	isCancelled := target.Import.Cancelled && !v.cancelRefused
	isInterrupted := v.phase > handingOff || isCancelled || lacksDisk || v.mustWait(target)
	if isInterrupted || v.inflight.mustDrain {
		v.fetch.pages = nil
		return Action{}
	}
	// The request goes first, because it may share its link with the chunks.
	action := v.askAhead(now, target)
	if action.Request != nil || len(v.fetch.pages) == 0 || !v.usesWindow(v.fetch.pages[0]) || !v.hasRoomInWindow(target) {
		return action
	}
	page := v.fetch.take()
	expected := *target.ImportStatus
	expected.Import.ChunkPosition = v.inflight.end
	expected.Import.ChangesPosition = v.inflight.end
	if entries := page.entries(&expected); entries != nil {
		return v.proposeChunk(now, page, entries[0])
	}
	v.inflight.mustDrain = true
	return Action{}
}

// OnChunkApplied handles the result of Action.Chunk. ok is true if the entry took effect.
func (v *Importer) OnChunkApplied(now time.Time, chunk *Chunk, ok bool) {
	v.inflight.count(-1, -chunk.bytes)
	if !ok {
		v.inflight.mustDrain = true
		v.tryLater(now, "the group's log")
		return
	}
	took := max(now.Sub(chunk.proposedAt), time.Microsecond)
	v.inflight.bytesPerSecond = int64(float64(chunk.windowBytes) / took.Seconds())
	v.inflight.credit.follow(chunk.windowBytes, took, v.links.chunkTime())
}
