package machine

import (
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// lookupsMax limits the keys that ExpectedResults reads. Further values are assumed to have the average size.
const lookupsMax = 256

// Lookup returns the encoded record of a key, or nil. The result is valid until the next call.
type Lookup func(shard shardmap.ShardID, key []byte) []byte

// ExpectedResults estimates the size of the values in the answer to a command, as if it were applied now and both of
// its branches ran. It returns zero for a Frame, because a frame refuses commands that would return large values.
func ExpectedResults(command Command, lookup Lookup) int {
	var e resultEstimate
	var parts []TxnPart
	switch c := command.(type) {
	case *Write:
		e.add(c.Shard, c.Ops, lookup)
		e.add(c.Shard, c.Otherwise, lookup)
	case *Prepare:
		parts = c.Parts
	case *Decide:
		parts = c.Parts
	}
	for i := range parts {
		e.add(parts[i].Shard, parts[i].Ops, lookup)
		e.add(parts[i].Shard, parts[i].Otherwise, lookup)
	}
	return int(min(e.scanCount*scanBytesMax+e.valueBytes*max(e.valueCount, lookupsMax)/lookupsMax, limits.EntryResultBytesMax))
}

type resultEstimate struct {
	// valueCount is the number of operations that may return a value. valueBytes is the total size of the values that
	// were looked up.
	valueCount, valueBytes int64
	scanCount              int64
}

func (e *resultEstimate) add(shard shardmap.ShardID, ops []Op, lookup Lookup) {
	for i := range ops {
		if ops[i].Kind == OpScan && !ops[i].Span.CountOnly {
			e.scanCount++
		}
		if !ops[i].returnsValue() {
			continue
		}
		e.valueCount++
		if e.valueCount <= lookupsMax && e.valueBytes < limits.EntryResultBytesMax {
			e.valueBytes += int64(valueSize(lookup(shard, ops[i].Key)))
		}
	}
}

func valueSize(encoded []byte) int {
	if encoded == nil {
		return 0
	}
	record, err := decodeRecord(encoded)
	if err != nil {
		// The error is reported when the command is applied.
		return 0
	}
	view := shardView{atLeastLevel3: true}
	return view.size(&record)
}
