package pebblefiles

import (
	"errors"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"

	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// DamageAtEnds performs the reads that an excise would perform. It returns the first file
// in which a read finds damage. If such a read fails during the excise, Pebble drops the rest of the table without an error.
func (f *Files) DamageAtEnds(s span.Span) (file uint64, err error) {
	for _, t := range f.TablesOver(s) {
		keepsLeft, keepsRight := span.Less(t.Smallest.UserKey, s.Lo), span.Less(s.Hi, End(t))
		if !keepsLeft && !keepsRight {
			continue
		}
		err := f.ReadTable(t, func(reader Reader) error {
			return errors.Join(readRangeDeletions(reader.Reader), readIndexEnds(reader.Reader, t), iterate(reader.Reader, nil, nil, func(it sstable.Iterator) {
				if keepsLeft {
					it.SeekLT(s.Lo, 0)
				}
				if keepsRight && it.Error() == nil {
					it.SeekGE(s.Hi, 0)
				}
			}))
		})
		if IsDamage(err) {
			return FileNumber(t), err
		}
	}
	return 0, nil
}

// CheckSplit performs the read that an ingest would perform for a file that begins with the given key.
//
// To ingest a file between two keys of an existing table, Pebble splits that table. It then needs the block
// before the file's first key, so check that this block is readable. If it is not, Pebble silently drops
// the rest of the table; see DamageAtEnds.
func CheckSplit(storedKeys *pebble.Iterator, firstKey []byte) error {
	storedKeys.SeekLTWithLimit(firstKey, firstKey)
	return storedKeys.Error()
}
