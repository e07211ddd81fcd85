package multiraft

import (
	"bytes"
	"context"

	"github.com/flotilla-kv/flotilla/raft/multiraft/internal/repair"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

const (
	// differencesMax limits the Differences of a Verdict.
	differencesMax = 32
	// differenceValueMax is the size to which the values of a Difference are truncated.
	differenceValueMax = 16 << 10
)

// Difference is a record in which two replicas differ. If a comparison finds unequal digests, it reads the records of both
// replicas and lists the first differences, so that an operator can look for the cause.
type Difference struct {
	Key []byte
	// Got is the value at the replica that the Verdict is about, and Want is the value at the reference replica. A
	// value is nil if the key does not exist there. Only the first 16 KiB are kept.
	Got, Want []byte
}

// addDifferences fills in Verdict.Differences. The list is only for diagnosis, so a failed read just ends it.
func (c *Comparison) addDifferences(ctx context.Context, rs *readers, reference *repair.Reading, keys statestore.KeyRange) {
	keys = repair.UpTo(keys, c.Next)
	for i, answer := range rs.readings {
		if answer.IsComplete() && answer.Piece.Digest != reference.Piece.Digest {
			got := &recordCursor{source: rs.sources[i], remaining: keys}
			want := &recordCursor{source: rs.sources.of(reference.Source), remaining: keys}
			c.Replicas[i].Differences = differences(ctx, got, want)
		}
	}
}

// differences walks through the records of two replicas in key order, and returns the first ones that differ.
func differences(ctx context.Context, got, want *recordCursor) (diffs []Difference) {
	for len(diffs) < differencesMax && got.fill(ctx) && want.fill(ctx) {
		switch {
		case got.precedes(want):
			record := got.pop()
			diffs = append(diffs, Difference{Key: record.Key, Got: excerpt(record.Value)})
		case want.precedes(got):
			record := want.pop()
			diffs = append(diffs, Difference{Key: record.Key, Want: excerpt(record.Value)})
		case len(got.records) == 0:
			return diffs
		default:
			gotRecord, wantRecord := got.pop(), want.pop()
			if !bytes.Equal(gotRecord.Value, wantRecord.Value) {
				diffs = append(diffs, Difference{Key: gotRecord.Key, Got: excerpt(gotRecord.Value), Want: excerpt(wantRecord.Value)})
			}
		}
	}
	return diffs
}

// excerpt copies the beginning of a value. It never returns nil.
func excerpt(value []byte) []byte {
	return append([]byte{}, value[:min(len(value), differenceValueMax)]...)
}

// recordCursor reads a range of a source piece by piece.
type recordCursor struct {
	source    *source
	remaining statestore.KeyRange
	records   []repair.Record
	// ended is true once the last piece of the range has been read.
	ended bool
}

// fill reads the next piece if records is empty, and returns false if that fails. If records is still empty afterwards,
// the range is exhausted.
func (c *recordCursor) fill(ctx context.Context) bool {
	if len(c.records) > 0 || c.ended {
		return true
	}
	piece, err := c.source.readRecords(ctx, c.remaining)
	c.records = piece.Records
	c.remaining.Lo = piece.Next
	c.ended = piece.Next == nil
	return err == nil && piece.Status == repair.PieceRead
}

// precedes reports whether c has a next key that comes before all remaining keys of other.
func (c *recordCursor) precedes(other *recordCursor) bool {
	return len(c.records) > 0 && (len(other.records) == 0 || bytes.Compare(c.records[0].Key, other.records[0].Key) < 0)
}

func (c *recordCursor) pop() repair.Record {
	r := c.records[0]
	c.records = c.records[1:]
	return r
}
