package moves

import (
	"time"

	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// Limits of the chunks that are proposed and not applied yet. At a limit the importer waits. It may always have one
// chunk in the log, however large that is.
const (
	// windowChunksMax and windowBytesMax apply to one import. More would make the writes of the target's other shards wait
	// longer behind the chunks.
	windowChunksMax = 4
	windowBytesMax  = windowChunksMax * PageBytesDefault
	// nodeWindowBytesMax applies to all imports of a node together.
	nodeWindowBytesMax = 8 << 20
)

// window describes the chunks of an import that are proposed and not applied yet. The importer fetches the next page
// meanwhile, so that the source, the network and the target's log work at the same time.
//
// The log refuses a chunk that does not continue the copy. So if one chunk is lost, those behind it have no effect, and
// the importer continues from the applied state once it knows the results of all.
type window struct {
	chunks int
	bytes  int
	// nodeBytes counts the bytes in the windows of all imports of the node. It may be nil.
	nodeBytes *int
	// end is the position after the last chunk.
	end []byte
	// mustDrain is true if no chunk may follow until the window is empty.
	mustDrain bool
}

// Chunk is a page of the first copy, as a log entry.
type Chunk struct {
	entry *machine.MoveEntry
	bytes int
}

// TakeCommand returns the encoded entry, and releases the memory of the page. It must be called once.
func (c *Chunk) TakeCommand() []byte {
	command := machine.EncodeCommand(c.entry)
	c.entry = nil
	return command
}

func (w *window) hasRoom() bool {
	isNodeFull := w.nodeBytes != nil && *w.nodeBytes >= nodeWindowBytesMax
	return !w.mustDrain && w.chunks < windowChunksMax && w.bytes < windowBytesMax && !isNodeFull
}

func (w *window) count(chunks, bytes int) {
	w.chunks += chunks
	w.bytes += bytes
	if w.nodeBytes != nil {
		*w.nodeBytes += bytes
	}
}

// proposeChunk adds the entry of a page to the window. A move that began below feature level 6 has one chunk at a time.
func (v *Importer) proposeChunk(page *Page, c *machine.MoveEntry) Action {
	chunk := &Chunk{entry: c, bytes: PageBytes(page.PullResponse)}
	v.window.count(1, chunk.bytes)
	v.window.end = c.To
	v.window.mustDrain = c.Done || c.Verification == machine.ByPages
	if c.Verification == machine.ByDigests && c.Done && len(c.From) == 0 {
		// Little can have changed while one page was copied, so a round of changes would not shorten the pause.
		v.phase = handingOff
	}
	return Action{Chunk: chunk}
}

// nextInWindow continues the first copy while chunks are in the log. Every other step waits until the window is empty,
// because it depends on the applied state.
func (v *Importer) nextInWindow(now time.Time, target Target) Action {
	isInterrupted := v.phase != copying || target.Import.Cancelled || target.FullDisks != "" || v.mustWait(target)
	// A client's write waits behind all chunks in the log, so there is only one. During a later attempt no group may be
	// serving the shard, and speed matters more.
	yields := target.HasClients && target.Import.Attempt == 1
	if !v.window.hasRoom() || isInterrupted || yields {
		return Action{}
	}
	page := v.page
	if page == nil {
		return v.askForCopy(now, target, v.window.end)
	}
	v.page = nil
	expected := *target.ImportStatus
	expected.Import.ChunkPosition = v.window.end
	if entries := page.entries(&expected); entries != nil {
		return v.proposeChunk(page, entries[0])
	}
	return Action{}
}

// OnChunkApplied handles the result of Action.Chunk. ok is true if the entry took effect.
func (v *Importer) OnChunkApplied(now time.Time, chunk *Chunk, ok bool) {
	v.window.count(-1, -chunk.bytes)
	if !ok {
		v.window.mustDrain = true
		v.tryLater(now, "the group's log")
	}
}
