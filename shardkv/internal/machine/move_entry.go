package machine

import (
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// MigrationID numbers the moves of shards. It grows with each move, over all groups.
type MigrationID uint64

// MoveKind is the kind of a move's log entry. It is encoded as the command's kind byte.
type MoveKind byte

// The entries of a move. The package comment shows their order.
const (
	MoveBeginExport  MoveKind = 5
	MoveHandOff      MoveKind = 6
	MoveCancelExport MoveKind = 7
	MoveTakeBack     MoveKind = 8
	MoveDeleteCopy   MoveKind = 9
	MoveBeginImport  MoveKind = 10
	// MoveChunk carries a page of the initial copy.
	MoveChunk MoveKind = 11
	// MoveChanges carries a page of the items that have changed since the export began.
	MoveChanges      MoveKind = 12
	MoveActivate     MoveKind = 13
	MoveRefuse       MoveKind = 14
	MoveDropImport   MoveKind = 15
	MoveVerified     MoveKind = 16
	MoveCancelImport MoveKind = 17
	// MoveDone records that the source has deleted its copy.
	MoveDone MoveKind = 18
	// MoveDiffers records that the stored copy differs from the one that was handed off.
	MoveDiffers MoveKind = 19
	// MoveCompared records how far the stored copy has been compared with the source.
	MoveCompared MoveKind = 20
	// MoveSettle reconciles a shard with the shard table after a group was recovered.
	MoveSettle MoveKind = 21
	// MoveRelease ends a quarantine, and leaves the move unfinished. It needs level 9.
	MoveRelease MoveKind = 46
)

// isKnown reports whether k is one of the constants. Other commands have the numbers between them.
func (k MoveKind) isKnown() bool {
	return (k >= MoveBeginExport && k <= MoveSettle) || k == MoveRelease
}

// MoveEntry is an entry of a move. It names the shard, the migration and the state that it was
// proposed for. If the shard is in another state, the entry does nothing.
type MoveEntry struct {
	Kind  MoveKind
	Shard shardmap.ShardID
	ID    MigrationID
	// Generation is the shard's generation at the source before HandOff. The target serves Generation+1. If the source
	// takes the shard back, it serves Generation+2.
	Generation uint64
	// Attempt numbers the attempts to import the shard, starting at 1.
	Attempt uint64
	// Peer is the other group of the move.
	Peer raft.GroupID

	// From and To are the positions of the import before and after a page. MoveChunk uses the positions of ScanCopy,
	// and MoveChanges uses TouchPosition. MoveActivate has only To.
	From, To []byte
	// ChangesStart is set for MoveChunk. It is the position at which the first MoveChanges starts.
	ChangesStart []byte
	// Done marks the last MoveChunk. MoveSettle uses the same field for another purpose: to allow a lost shard to be
	// recreated empty.
	Done  bool
	Items []MoveItem
	// Verification is set for MoveChunk. Only that of the first chunk counts.
	Verification Verification

	// Time, Writes, Digest and Ended are set for MoveActivate. They describe the shard at the hand-off; see
	// ShardRecord.
	Time   int64
	Writes uint64
	Digest CopyDigest
	Ended  int64
	// PauseMicros is set for MoveActivate and MoveVerified. It is the time since HandOff in microseconds, or 0 if unknown.
	PauseMicros int64

	// Moment is the other group's hybrid logical clock. It needs level 2.
	Moment int64
	// Decisions is set for MoveActivate. It has the transaction decisions of the shard, and needs level 2.
	Decisions []*Decision
}

// The flags in the encoding of MoveChunk and MoveChanges.
const (
	pageIsLast    = 1
	pageByDigests = 2
)

func (*MoveEntry) isCommand() {}

func (c *MoveEntry) size() int {
	size := 128 + len(c.From) + len(c.To)
	for i := range c.Items {
		size += c.Items[i].size()
	}
	return size
}

func (c *MoveEntry) encode(e *encoder) {
	e.uint(uint64(c.Shard))
	e.uint(uint64(c.ID))
	e.uint(c.Generation)
	e.uint(c.Attempt)
	e.uint(uint64(c.Peer))
	switch c.Kind {
	case MoveChunk, MoveChanges:
		e.bytes(c.From)
		e.bytes(c.To)
		e.bytes(c.ChangesStart)
		e.byte(bitIf(c.Done, pageIsLast) | bitIf(c.Verification == ByDigests, pageByDigests))
		e.uint(uint64(len(c.Items)))
		for i := range c.Items {
			c.Items[i].encode(e)
		}
	case MoveActivate:
		e.bytes(c.To)
		e.int(c.Time)
		e.uint(c.Writes)
		c.Digest.Keys.encode(e)
		c.Digest.Answers.encode(e)
		e.int(c.PauseMicros)
		e.int(c.Ended)
	case MoveVerified:
		e.int(c.PauseMicros)
	case MoveCompared:
		e.bytes(c.To)
	case MoveSettle:
		e.bool(c.Done)
	}
	if c.Moment != 0 || len(c.Decisions) > 0 {
		e.int(c.Moment)
		e.uint(uint64(len(c.Decisions)))
		for _, decision := range c.Decisions {
			decision.Home.encode(e)
			decision.encode(e)
		}
	}
}

func decodeMove(d *decoder, kind MoveKind) *MoveEntry {
	c := &MoveEntry{Kind: kind, Shard: shardmap.ShardID(d.uint()), ID: MigrationID(d.uint()), Generation: d.uint(), Attempt: d.uint(), Peer: raft.GroupID(d.uint())}
	switch kind {
	case MoveChunk, MoveChanges:
		c.From = d.bytes()
		c.To = d.bytes()
		c.ChangesStart = d.bytes()
		flags := d.byte()
		c.Done = flags&pageIsLast != 0
		if flags&pageByDigests != 0 {
			c.Verification = ByDigests
		}
		count := d.count()
		c.Items = slices.Grow(c.Items, min(count, len(d.b)/itemBytesMin))
		for range count {
			c.Items = append(c.Items, decodeItem(d))
		}
	case MoveActivate:
		c.To = d.bytes()
		c.Time = d.int()
		c.Writes = d.uint()
		c.Digest = CopyDigest{Keys: decodeSum(d), Answers: decodeSum(d)}
		c.PauseMicros = d.int()
		if len(d.b) > 0 {
			// Releases that never ended sessions early did not write this field.
			c.Ended = d.int()
		}
	case MoveVerified:
		c.PauseMicros = d.int()
	case MoveCompared:
		c.To = d.bytes()
	case MoveSettle:
		c.Done = d.bool()
	}
	if len(d.b) > 0 {
		// These fields are absent at level 1.
		c.Moment = d.int()
		for range d.count() {
			if d.err != nil {
				break
			}
			home := decodeTxnNumber(d)
			c.Decisions = append(c.Decisions, decodeDecision(home, d))
		}
	}
	return c
}
